//! Messages for the operator. They are escaped for a terminal, and a closed stream never causes a
//! panic. After [`detach`], printing never blocks either.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    collections::VecDeque,
    fmt,
    io::{self, Write},
    mem, panic,
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::Duration,
};

/// Prints a message to standard error as one line, so that a quoted value cannot forge another. A
/// failure to write is ignored.
pub(crate) fn log(message: impl fmt::Display) {
    log_lines(line(&message.to_string()));
}

/// Like [`log`], for a message whose line breaks are all the program's own.
pub(crate) fn log_lines(message: impl fmt::Display) {
    write(&STDERR, io::stderr(), plain(&format!("{message}\n")));
}

/// Prints `text` to standard output in one write. A failure to write is ignored.
pub(crate) fn announce(text: String) {
    write(&STDOUT, io::stdout(), text);
}

/// Leaves all further writes to background threads, for a command that must keep running while the
/// reader of its output stalls. `main` must hold a [`FlushGuard`].
pub(crate) fn detach() -> io::Result<()> {
    let _ = STDOUT.set(Queue::spawn(io::stdout())?);
    let _ = STDERR.set(Queue::spawn(io::stderr())?);
    // The default hook writes to standard error directly, and so could block.
    panic::set_hook(Box::new(|info| {
        let thread = thread::current();
        log_lines(format_args!("thread '{}' {info}", thread.name().unwrap_or("unnamed")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            log_lines(backtrace);
        }
    }));
    Ok(())
}

/// A guard that waits briefly for the background threads when it is dropped.
pub(crate) struct FlushGuard;

impl Drop for FlushGuard {
    fn drop(&mut self) {
        for queue in [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get) {
            queue.flush(FLUSH_TIMEOUT);
        }
    }
}

/// Escapes control and bidirectional characters, so that untrusted text is safe on a terminal.
pub(crate) fn plain(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Escapes like [`plain`], and also escapes newlines and tabs.
pub(crate) fn line(text: &str) -> String {
    plain(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Returns whether a character can control a terminal or reorder the text around it.
pub(crate) fn is_unsafe(character: char) -> bool {
    // The code points are Unicode's bidirectional marks, embeddings, overrides and isolates.
    character.is_control() && !matches!(character, '\n' | '\t')
        || matches!(character, '\u{61c}' | '\u{200e}'..='\u{200f}')
        || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn write(queue: &OnceLock<Arc<Queue>>, mut stream: impl Write, text: String) {
    match queue.get() {
        Some(queue) => queue.push(text),
        None => drop(stream.write_all(text.as_bytes())),
    }
}

/// The messages that wait for the thread that writes one stream.
#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    messages: VecDeque<String>,
    /// The size of `messages`, and of the message that is being written.
    bytes: usize,
    /// The number of messages that did not fit. No message is queued until this number has been
    /// reported, so that the report appears at the place of the gap.
    dropped: u64,
}

impl Queue {
    fn spawn(mut stream: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = Arc::clone(&queue);
        thread::Builder::new().name("quorate-output".into()).spawn(move || {
            loop {
                let message = shared.pop();
                let _ = stream.write_all(message.as_bytes());
                shared.lock().bytes -= message.len();
                shared.changed.notify_all();
            }
        })?;
        Ok(queue)
    }

    fn push(&self, message: String) {
        let mut state = self.lock();
        if state.dropped > 0 || state.bytes >= QUEUED_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.bytes += message.len();
            state.messages.push_back(message);
        }
        self.changed.notify_all();
    }

    /// Waits for the next message. Once the queue is empty, that is the report of any dropped ones.
    fn pop(&self) -> String {
        let is_empty = |state: &mut State| state.messages.is_empty() && state.dropped == 0;
        let waited = self.changed.wait_while(self.lock(), is_empty);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.messages.pop_front().unwrap_or_else(|| {
            let count = mem::take(&mut state.dropped);
            let report = format!("warning: dropped {count} messages while the log was not read\n");
            state.bytes += report.len();
            report
        })
    }

    /// Waits until all messages have been written, or until `timeout`.
    fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.bytes > 0 || state.dropped > 0;
        drop(self.changed.wait_timeout_while(self.lock(), timeout, is_busy));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// These are set by `detach`. Until then, each caller writes to the stream itself.
static STDOUT: OnceLock<Arc<Queue>> = OnceLock::new();
static STDERR: OnceLock<Arc<Queue>> = OnceLock::new();

/// The memory that one stream may take while its reader stalls. Further messages are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// The time for which an exit waits for each stream.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[test]
    fn text_cannot_steer_a_terminal() {
        assert_eq!(plain("red\u{1b}[31m \u{202e}x"), "red\\u{1b}[31m \\u{202e}x");
        let harmless = "Gr\u{fc}\u{df}e\n\tan \u{4e16}\u{754c}";
        assert_eq!(plain(harmless), harmless);
        assert_eq!(line("a\nb"), "a\\nb");
    }

    #[test]
    fn a_stalled_reader_loses_messages_and_is_told_how_many() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let writer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (reader, _) = listener.accept().unwrap();
        let queue = Queue::spawn(writer).unwrap();
        // The messages have ten times the size of the queue, so they overflow it even after the
        // socket's buffers have taken their part.
        let count = 1_000;
        for _ in 0..count {
            queue.push("x".repeat(QUEUED_BYTES_MAX / 100) + "\n");
        }
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let mut seen = 0;
        let mut dropped = 0;
        while seen + dropped < count {
            match lines.next().unwrap().strip_prefix("warning: dropped ") {
                Some(rest) => dropped += rest.split(' ').next().unwrap().parse::<u32>().unwrap(),
                None => seen += 1,
            }
        }
        assert!(dropped > 0 && seen + dropped == count, "{seen} seen, {dropped} dropped");
        queue.push("later\n".to_owned());
        assert_eq!(lines.next().unwrap(), "later");
    }
}
