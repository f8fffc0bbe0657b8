//! vipctl writing to a pipe whose reader exits early, as `head` does.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::fake::{Answer, Fake, no_quorum};
use crate::{BOUND, code, command, vipctl};

/// vipctl must notice the closed pipe even if it has nothing new to print.
#[tokio::test]
async fn endless_commands_exit_with_their_reader() {
    let endpoint = Fake::new().on_tcp().await;
    for arguments in [&["status", "--watch"][..], &["status", "--watch", "-o", "json"], &["follow"]] {
        let mut child = command(&[&endpoint], arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        timeout(BOUND, lines.next_line()).await.unwrap().unwrap().expect("a first line");
        drop(lines);
        let ended = timeout(BOUND, child.wait()).await.unwrap_or_else(|_| panic!("{arguments:?} goes on"));
        assert_eq!(code(ended.unwrap()), 0, "{arguments:?}");
    }
}

#[tokio::test]
async fn a_closed_pipe_keeps_the_exit_code() {
    let fake = Fake::new();
    fake.script(|s| s.group = Answer::Is(no_quorum()));
    let endpoint = fake.on_tcp().await;
    let read = vipctl(&[&endpoint], &["status"]).await;
    assert!(!read.stdout.is_empty() && code(read.status) == 3, "{read:?}");

    let (_, writer) = std::io::pipe().unwrap();
    let unread = command(&[&endpoint], &["status"]).stdout(writer).stderr(Stdio::null()).status();
    assert_eq!(code(timeout(BOUND, unread).await.unwrap().unwrap()), 3);
}
