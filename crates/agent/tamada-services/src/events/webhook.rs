//! The body of a webhook's request. The URL's host shows which chat service it is for.

use serde_json::{Value, json};
use tamada_model::{Document, host_and_port};

/// The hosts of Teams' workflows, which answer 202 and then drop a message without a card.
const TEAMS: [&str; 2] = [".api.powerplatform.com", ".logic.azure.com"];
const DISCORD: [&str; 2] = [".discord.com", ".discordapp.com"];
/// It refuses a field that it does not know.
const GOOGLE_CHAT: [&str; 1] = [".chat.googleapis.com"];

pub fn body(url: &str, mut fields: Document, text: &str) -> Value {
    let host = format!(".{}", host_and_port(url).unwrap_or_default().0.to_lowercase());
    let is_in = |domains: &[&str]| domains.iter().any(|domain| host.ends_with(domain));
    if is_in(&GOOGLE_CHAT) {
        return json!({"text": without_markup(text).replace('<', "<\u{200b}")});
    }
    // With `/slack`, Discord takes the usual body.
    if is_in(&DISCORD) && !url.contains("/slack") {
        return json!({"content": without_markup(text), "allowed_mentions": {"parse": []}});
    }
    // The fields stay, because a workflow of the operator's own may read them.
    if is_in(&TEAMS) {
        let block = json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]});
        let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": [block]});
        let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "content": card});
        fields.insert("type".into(), "message".into());
        fields.insert("attachments".into(), json!([attachment]));
    }
    fields.insert("text".into(), for_chat(text).into());
    fields.insert("plain_text".into(), text.into());
    Value::Object(fields)
}

/// Slack and Mattermost take `<…>` for a link or a mention, and Mattermost also `@name`, which a zero-width space
/// prevents.
fn for_chat(text: &str) -> String {
    without_markup(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

/// The services share no escape character, so a word that could be markup becomes inline code.
fn without_markup(text: &str) -> String {
    let word = |word: &str| {
        let starts_markup = |(at, _)| !word[..at].ends_with(char::is_alphanumeric);
        let is_markup = word.contains(['*', '~', '`', '[', '\\', '#', '$'])
            || word.contains("://")
            || word.match_indices(['_', ':']).any(starts_markup);
        if is_markup { format!("`{}`", word.replace('`', "'")) } else { word.to_owned() }
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_gets_the_body_that_it_shows() {
        let sent = |url| body(url, [("kind".to_owned(), json!("stall"))].into_iter().collect(), "a <b>");
        let usual = json!({"kind": "stall", "text": "a &lt;b&gt;", "plain_text": "a <b>"});
        for url in ["http://notdiscord.com/", "http://chat/a.discord.com", "https://discord.com/api/webhooks/1/k/slack"]
        {
            assert_eq!(sent(url), usual, "{url}");
        }
        assert_eq!(sent("https://chat.googleapis.com/v1/spaces/s/messages?key=k"), json!({"text": "a <\u{200b}b>"}));
        assert_eq!(
            sent("https://Discord.com/api/webhooks/1/k"),
            json!({"content": "a <b>", "allowed_mentions": {"parse": []}})
        );
        let teams = sent("https://a.environment.api.powerplatform.com:443/powerautomate");
        assert_eq!(teams["attachments"][0]["content"]["body"][0]["inlines"][0]["text"], "a <b>");
        assert_eq!(teams["kind"], "stall");
    }

    #[test]
    fn names_are_neither_markup_nor_mentions() {
        for (text, escaped) in [
            ("db_1 at 10.0.0.1:5432: lost", "db_1 at 10.0.0.1:5432: lost"),
            ("<!channel> & @all", "&lt;!channel&gt; &amp; @\u{200b}all"),
            ("*a* _b_ :x: [c](d) `e", "`*a*` `_b_` `:x:` `[c](d)` `'e`"),
        ] {
            assert_eq!(for_chat(text), escaped);
        }
    }
}
