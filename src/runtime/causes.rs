//! Searches and prints the causes of an error. The outermost errors of hyper, tonic and the AWS SDK are too vague alone.

use std::error::Error;

/// No library nests its errors this deep, so the limit only guards against a cycle.
const DEPTH_MAX: usize = 32;

/// Returns `error` and its causes, the outermost first.
pub fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source()).take(DEPTH_MAX)
}

/// Returns the outermost `T` among `error` and its causes.
pub fn find<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    chain(error).find_map(|error| error.downcast_ref())
}

/// Joins the messages of `error` and its causes with colons. Leaves out a cause that an outer message already quotes.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut messages: Vec<String> = Vec::new();
    for message in chain(error).map(ToString::to_string) {
        if !messages.iter().any(|outer| outer.contains(&message)) {
            messages.push(message);
        }
    }
    messages.join(": ")
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Outer<E>(&'static str, #[source] E);

    #[test]
    fn each_cause_is_printed_once() {
        let error = Outer("no response", Outer("connect: refused", io::Error::other("refused")));
        assert_eq!(describe(&error), "no response: connect: refused");
    }

    #[test]
    fn a_cause_is_found_by_its_type() {
        let error = Outer("no response", io::Error::from(io::ErrorKind::TimedOut));
        assert_eq!(find::<io::Error>(&error).map(io::Error::kind), Some(io::ErrorKind::TimedOut));
        assert_eq!(find::<std::fmt::Error>(&error), None);
    }
}
