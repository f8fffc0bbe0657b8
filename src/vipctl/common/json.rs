//! Formats a value as JSON, with a final newline.

use serde::Serialize;

use crate::error::CliError;

/// The value as indented JSON.
pub fn pretty(value: &impl Serialize) -> Result<String, CliError> {
    finish(serde_json::to_string_pretty(value))
}

/// The value as JSON in one line.
pub fn line(value: &impl Serialize) -> Result<String, CliError> {
    finish(serde_json::to_string(value))
}

fn finish(json: serde_json::Result<String>) -> Result<String, CliError> {
    json.map(|text| text + "\n")
        .map_err(|error| CliError::bug(format!("cannot write the answer as JSON: {error}")))
}
