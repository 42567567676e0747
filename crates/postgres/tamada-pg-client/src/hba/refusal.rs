//! Reads PostgreSQL's message about a client that no rule admits.

use std::net::IpAddr;

use ipnet::IpNet;

/// The client's address as a rule spells it, or a placeholder.
pub fn refused_address(message: &str) -> String {
    let seen = message.split('"').find_map(|part| part.parse::<IpAddr>().ok());
    seen.map_or_else(|| "IP/32".to_owned(), |ip| IpNet::from(ip).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_gets_the_mask_of_one_host() {
        for (host, expected) in [("10.0.0.5", "10.0.0.5/32"), ("fd00::5", "fd00::5/128"), ("[local]", "IP/32")] {
            assert_eq!(refused_address(&format!(r#"no pg_hba.conf entry for host "{host}", user "app""#)), expected);
        }
    }
}
