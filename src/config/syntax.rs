//! Parses TOML into the types of `raw`, and explains a mistake in its syntax or its shape.

use serde::de::DeserializeOwned;
use strsim::levenshtein;

use crate::raw::RawConfig;
use crate::reason::ConfigMistakeReason;
use crate::report::{ConfigError, ConfigMistake, ConfigText};

/// Parses `text` as TOML, and then deserializes it into `T`. Reports only the first error.
pub(super) fn parse<T: DeserializeOwned>(text: &ConfigText) -> Result<T, ConfigError> {
    let tokens = toml::Deserializer::parse(text.as_str()).map_err(|e| {
        let line = line_at(text.as_str(), e.span().unwrap_or(0..0).start);
        let reason = pasted(line).or_else(|| slip(line, e.message()));
        let reason =
            reason.unwrap_or_else(|| ConfigMistakeReason::Syntax { message: e.message().to_owned() });
        mistake(text, &e, reason, "here")
    })?;
    T::deserialize(tokens).map_err(|e| {
        let (reason, label) = shape(e.message());
        mistake(text, &e, reason, label)
    })
}

fn line_at(text: &str, offset: usize) -> &str {
    let before = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |at| at + 1);
    text.get(before..).and_then(|rest| rest.split('\n').next()).unwrap_or_default()
}

/// Looks for copy-and-paste damage in a `line` that failed to parse: Markdown fences, typographic quotes, Unicode
/// spaces or classic Mac line endings. Many of these characters are invisible.
fn pasted(line: &str) -> Option<ConfigMistakeReason> {
    let has = |chars: &[char]| line.contains(chars);
    let (what, command) = if line.trim_end_matches('\r').contains('\r') {
        ("the lines end as on an old Mac, by a carriage return alone", "tr '\\r' '\\n' < FILE > FILE.new")
    } else if line.starts_with("```") {
        ("this line is a Markdown fence, copied with the text", "sed -i '/^```/d' FILE")
    } else if has(&['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        (
            "this line has typographic quotes, as a word processor makes them",
            "sed -i 's/[\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}]/\"/g' FILE",
        )
    } else if has(&['\u{a0}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{feff}']) {
        (
            "this line has a blank that is none to TOML, as web pages contain it",
            "sed -i 's/\\xc2\\xa0/ /g; s/\\xe2\\x80\\xaf/ /g; s/\\xe3\\x80\\x80/ /g; s/\\xe2\\x80\\x8b//g; s/\\xef\\xbb\\xbf//g' FILE",
        )
    } else {
        return None;
    };
    Some(ConfigMistakeReason::Pasted { what, command })
}

/// Recognizes the habits of other configuration formats in a `line` that failed to parse with `message`.
fn slip(line: &str, message: &str) -> Option<ConfigMistakeReason> {
    let code = line.split('#').next()?.trim();
    if code.starts_with('[') && message.contains("duplicate key") {
        return Some(ConfigMistakeReason::TableTwice { header: code.to_owned() });
    }
    let word = code.split_once('=')?.1.trim();
    let meant = match word.to_ascii_lowercase().as_str() {
        _ if word == "true" || word == "false" => return None,
        "yes" | "on" | "true" => true,
        "no" | "off" | "false" => false,
        _ => return None,
    };
    // `policy.on_unreachable` has the value "off".
    (!code.contains("on_unreachable")).then(|| ConfigMistakeReason::NotAFlag { word: word.to_owned(), meant })
}

/// Says in which table `key` belongs, if it is a key of exactly one.
pub fn misplaced(key: &str) -> Option<String> {
    const TABLES: [&str; 11] =
        ["peer", "admin", "vip", "aws", "raft", "health", "policy", "relay", "tls", "metrics", "log"];
    let tables: Vec<_> = TABLES.into_iter().filter(|table| table_has_key(table, key)).collect();
    let [only] = tables[..] else { return None };
    Some(format!("{key} belongs in [{only}]"))
}

fn table_has_key(table: &str, key: &str) -> bool {
    let error = toml::from_str::<RawConfig>(&format!("{table}.{key:?} = 0")).err();
    error.is_none_or(|error| error.message().starts_with("invalid type"))
}

fn mistake(
    text: &ConfigText,
    e: &toml::de::Error,
    reason: ConfigMistakeReason,
    label: &'static str,
) -> ConfigError {
    let span = e.span().unwrap_or(0..0);
    ConfigError::new(vec![ConfigMistake::new(text, reason, vec![(span, label)])])
}

/// Converts serde's error message into a reason and a label. The message has to be parsed, because serde does not
/// expose the expected keys or type in structured form. An unrecognized message is passed through unchanged.
fn shape(message: &str) -> (ConfigMistakeReason, &'static str) {
    if let Some((key, expected)) =
        message.strip_prefix("unknown field `").and_then(|rest| rest.split_once("`, expected "))
    {
        // Extract the expected key names, which serde encloses in backticks.
        let known: Vec<&str> = expected.split('`').skip(1).step_by(2).collect();
        let near = known.iter().min_by_key(|k| levenshtein(k, key));
        let near = near.filter(|k| levenshtein(k, key) <= key.len().min(9) / 3);
        // The manual calls the relay forwarding.
        let near = near.or_else(|| known.iter().find(|known| key == "forwarding" && **known == "relay"));
        let hint =
            misplaced(key).map(|place| format!("{place}; ")).or(near.map(|k| format!("did you mean {k}? ")));
        let reason = ConfigMistakeReason::UnknownKey {
            key: key.to_owned(),
            hint: hint.unwrap_or_default(),
            known: known.join(", "),
        };
        return (reason, "not a key of this table");
    }
    let message = message
        .replace("expected i64", "expected a whole number")
        .replace("expected a boolean", "expected a boolean: true or false, without quotes")
        .replace("expected a sequence", "expected an array");
    (ConfigMistakeReason::WrongType { message }, "wrong type")
}
