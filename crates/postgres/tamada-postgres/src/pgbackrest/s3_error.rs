//! Names the cause when pgBackRest cannot use S3.
//!
//! pgBackRest prints the whole HTTP exchange. Its first line has only the status, the cause comes after some twenty
//! headers, and Amazon's response repeats the session token.

use tamada_model::Ctl;

/// Where pgBackRest asks for the instance role's keys.
const METADATA_SERVICE: &str = "169.254.169.254";

/// `None` if the text reports neither a response of S3 nor a missing instance role.
pub fn summary(text: &str, group: Option<i64>) -> Option<String> {
    if text.contains(METADATA_SERVICE) || text.contains("role to retrieve temporary credentials not found") {
        let quote = text.lines().find(|line| !line.contains("WARN: ")).unwrap_or_default().trim();
        return Some(format!("this host has no S3 keys, and gets none from an instance role ({quote})"));
    }
    let status = text.split_once("HTTP request failed with ").and_then(|(_, rest)| rest.lines().next());
    let status = status.map(|status| status.trim().trim_end_matches(':'));
    let (code, has_token) = (element(text, "Code"), text.contains("x-amz-security-token"));
    let response = code.map(|code| format!("{code}: {}", element(text, "Message").unwrap_or_default()));
    let request = text.split_once("Query ***:").and_then(|(_, rest)| rest.trim_start().lines().next());
    let quote = [status, response.as_deref()].into_iter().flatten().collect::<Vec<_>>().join(", ");
    let setup = Ctl::in_group(group, "backups setup");
    let renew = format!("renew them with `{setup} --s3-key KEY --s3-token`, or in the member's file");
    Some(match code {
        Some("ExpiredToken" | "TokenRefreshRequired") => {
            format!("the temporary S3 keys have expired ({quote}); {renew}")
        }
        // MinIO forgets temporary keys when they expire.
        Some("InvalidAccessKeyId" | "InvalidToken" | "InvalidTokenId") if has_token => {
            format!("the temporary S3 keys have expired or are wrong ({quote}); {renew}")
        }
        Some("InvalidTokenId") => format!("the S3 key is a temporary one, and has no session token ({quote})"),
        // The response to HEAD has no body.
        None if has_token && status.is_some_and(|status| status.starts_with("400") || status.starts_with("403")) => {
            format!("S3 refuses the temporary keys, which may have expired ({quote}); {renew}")
        }
        Some(_) => format!("{} failed with {quote}", request.map_or("a request", str::trim)),
        None => return None,
    })
}

fn element<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once("<Error>")?.1.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange(status: &str, header: &str, code: Option<&str>) -> Option<String> {
        let body =
            code.map(|code| format!("<Error><Code>{code}</Code><Message>No.</Message><Token-0>hidden</Token-0>"));
        summary(
            &format!(
                "ERROR: [039]: HTTP request failed with {status}:\n  *** Path/Query ***:\n  PUT /b/f\n  \
             *** Request Headers ***:\n  {header}: <redacted>\n  *** Response Content ***:\n  {}",
                body.unwrap_or_default()
            ),
            None,
        )
    }

    #[test]
    fn the_cause_comes_first_and_the_token_is_left_out() {
        let token = "x-amz-security-token";
        for (status, header, code, expected) in [
            (
                "400 (Bad Request)",
                token,
                Some("ExpiredToken"),
                "the temporary S3 keys have expired (400 (Bad Request), Ex",
            ),
            ("403", token, Some("InvalidAccessKeyId"), "the temporary S3 keys have expired or are wrong"),
            ("400", token, None, "S3 refuses the temporary keys"),
            ("403", "date", Some("InvalidTokenId"), "the S3 key is a temporary one"),
            ("403", "date", Some("InvalidAccessKeyId"), "PUT /b/f failed with 403, InvalidAccessKeyId: No."),
            ("403", token, Some("AccessDenied"), "PUT /b/f failed with 403, AccessDenied: No."),
        ] {
            let summary = exchange(status, header, code).unwrap();
            assert!(summary.starts_with(expected) && !summary.contains("hidden"), "{summary}");
        }
        assert_eq!(exchange("503", token, None), None);
        assert_eq!(summary("ERROR: [055]: unable to load info file", None), None);
    }
}
