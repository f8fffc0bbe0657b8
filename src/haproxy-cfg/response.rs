//! Reads whether a response that HAProxy makes itself closes the client's connection.

/// A response without a server.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HaproxyLocalResponse {
    Closes,
    /// It keeps the connection, or has a form that vipd does not understand.
    MayKeep,
    /// The file at this path has the whole response, with its headers.
    File(String),
    /// The 503 page of the `http-errors` section with this name, if that has one.
    Imported(String),
}

/// The actions of `http-request` that respond to the client.
const RESPONDING_ACTIONS: [&str; 6] = ["auth", "deny", "redirect", "return", "tarpit", "use-service"];

impl HaproxyLocalResponse {
    /// Returns `None` if the request goes on after the `http-request` rule.
    pub(crate) fn of_rule(rule: &[&str]) -> Option<Self> {
        match rule {
            ["reject", ..] => Some(Self::Closes),
            [action, arguments @ ..] if RESPONDING_ACTIONS.contains(action) => {
                Some(Self::of_arguments(arguments))
            }
            _ => None,
        }
    }

    /// Returns `None` unless the line replaces the page for the status 503.
    pub(crate) fn of_503_line(words: &[&str]) -> Option<Self> {
        match words {
            ["errorfile", "503", path] => Some(Self::File((*path).to_owned())),
            ["errorfiles", section, codes @ ..] if codes.is_empty() || codes.contains(&"503") => {
                Some(Self::Imported((*section).to_owned()))
            }
            ["http-error", arguments @ ..]
                if arguments.array_windows().any(|pair| *pair == ["status", "503"]) =>
            {
                Some(Self::of_arguments(arguments))
            }
            [keyword, "503", ..] if keyword.starts_with("error") => Some(Self::MayKeep),
            _ => None,
        }
    }

    /// HAProxy ignores `hdr` beside any kind of error file.
    fn of_arguments(arguments: &[&str]) -> Self {
        if let Some([_, path]) = arguments.array_windows().find(|[name, _]| *name == "errorfile") {
            return Self::File((*path).to_owned());
        }
        let has_header =
            arguments.array_windows().any(|[word, name, value]| *word == "hdr" && is_close(name, value));
        if has_header && !arguments.iter().any(|word| word.ends_with("errorfiles")) {
            Self::Closes
        } else {
            Self::MayKeep
        }
    }
}

/// Returns true if the header is `Connection: close`.
pub(crate) fn is_close(name: &str, value: &str) -> bool {
    name.eq_ignore_ascii_case("connection") && value.trim().eq_ignore_ascii_case("close")
}

/// Returns true if HAProxy closes the connection after the error file with this `text`. It has to, unless a header tells where
/// the body ends.
pub fn error_file_closes(text: &str) -> bool {
    let head = text.lines().take_while(|line| !line.is_empty());
    let mut headers = head.filter_map(|line| line.split_once(':'));
    !headers.clone().any(|(name, _)| delimits_body(name))
        || headers.any(|(name, value)| is_close(name, value))
}

fn delimits_body(header: &str) -> bool {
    ["content-length", "transfer-encoding"].contains(&&*header.to_ascii_lowercase())
}
