//! The socket between the holder and the supervisor, which carries one message per line.
//!
//! The socket is the supervisor's standard input. The first byte on it carries the holder's own
//! standard input, for the command.

use std::{
    io::{self, BufRead as _, BufReader, IoSlice, IoSliceMut, Write as _},
    mem::{self, MaybeUninit},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{net::UnixStream, process::ExitStatusExt as _},
    },
    process::ExitStatus,
    time::Duration,
};

use rustix::{
    io::{FdFlags, fcntl_setfd},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
    },
    process::{Pid, Signal},
};

use super::Lease;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message {
    /// From the holder: the absolute times at which the command gets SIGTERM and SIGKILL, unless
    /// the lock's lease is renewed.
    Lease(Lease),
    /// From the holder: a signal to forward.
    Signal(Signal),
    /// From the holder: it is about to be suspended, as after Ctrl-Z.
    Suspend,
    /// From the holder: it runs again after `Suspend`. `has_stopped` is false if the kernel has
    /// discarded the stop signal, as it does when no shell could continue the holder.
    Resume { has_stopped: bool },
    /// From the holder: a process in its group has tried to use the terminal from the background,
    /// so the supervisor must take the terminal from the command and return it to that group.
    TerminalWanted,
    /// From the supervisor: the command runs in this process group.
    Started(Pid),
    /// From the supervisor: no process is left, and the command exited with this status.
    Exited(ExitStatus),
    /// From the supervisor: no process is left, because the lease was about to expire.
    Expired,
}

/// One end of the socket. It never blocks, because the other process may be stopped.
pub(super) struct Channel {
    socket: BufReader<UnixStream>,
    /// The received part of the next line.
    line: Vec<u8>,
}

/// A further handle for sending. A message is one short write, so two senders never mix theirs.
pub(super) struct Sender(UnixStream);

impl Sender {
    pub(super) fn send(&self, message: Message) -> io::Result<()> {
        (&self.0).write_all(message.encode().as_bytes())
    }
}

impl Channel {
    /// Returns the holder's end, and the standard input for the supervisor.
    pub(super) fn pair() -> io::Result<(Self, UnixStream)> {
        let (local, remote) = UnixStream::pair()?;
        Ok((Self::new(local)?, remote))
    }

    /// Returns the supervisor's end.
    pub(super) fn from_stdin() -> io::Result<Self> {
        Self::new(io::stdin().as_fd().try_clone_to_owned()?.into())
    }

    fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self { socket: BufReader::new(socket), line: Vec::new() })
    }

    /// Sends this process's standard input. It must precede all messages.
    pub(super) fn send_stdin(&self) -> io::Result<()> {
        let stdin = io::stdin();
        // `SCM_RIGHTS` passes a descriptor to another process, but only together with some data.
        let descriptors = [stdin.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(self.socket.get_ref(), &[IoSlice::new(b"\0")], &mut control, SendFlags::empty())?;
        Ok(())
    }

    pub(super) fn receive_stdin(&self) -> io::Result<OwnedFd> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let data = &mut [IoSliceMut::new(&mut byte)];
        recvmsg(self.socket.get_ref(), data, &mut control, RecvFlags::empty())?;
        let stdin = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let stdin = stdin.ok_or_else(|| io::Error::other("received no standard input"))?;
        // The command gets it as its standard input, and no process must inherit a second copy.
        fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
        Ok(stdin)
    }

    pub(super) fn send(&self, message: Message) -> io::Result<()> {
        self.socket.get_ref().write_all(message.encode().as_bytes())
    }

    pub(super) fn sender(&self) -> io::Result<Sender> {
        self.socket.get_ref().try_clone().map(Sender)
    }

    /// Returns the next message, if one has arrived. Fails once the other process has exited.
    pub(super) fn receive(&mut self) -> io::Result<Option<Message>> {
        match self.socket.read_until(b'\n', &mut self.line) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            read => read?,
        };
        let line = String::from_utf8(mem::take(&mut self.line)).unwrap_or_default();
        // Without `WouldBlock`, a line is incomplete only at the end of the stream.
        Message::decode(&line).map(Some).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl Message {
    fn encode(self) -> String {
        match self {
            Self::Lease(Lease { terminate_at, kill_at }) => {
                format!("lease {} {}\n", terminate_at.as_millis(), kill_at.as_millis())
            }
            Self::Signal(signal) => format!("signal {}\n", signal.as_raw()),
            Self::Suspend => "suspend\n".to_owned(),
            Self::Resume { has_stopped } => format!("resume {has_stopped}\n"),
            Self::TerminalWanted => "terminal\n".to_owned(),
            Self::Started(group) => format!("started {}\n", group.as_raw_nonzero()),
            Self::Exited(status) => format!("exited {}\n", status.into_raw()),
            Self::Expired => "expired\n".to_owned(),
        }
    }

    fn decode(line: &str) -> Option<Self> {
        let time = |word: &str| word.parse().ok().map(Duration::from_millis);
        Some(match line.strip_suffix('\n')?.split(' ').collect::<Vec<_>>()[..] {
            ["lease", terminate_at, kill_at] => {
                Self::Lease(Lease { terminate_at: time(terminate_at)?, kill_at: time(kill_at)? })
            }
            ["signal", number] => Self::Signal(Signal::from_named_raw(number.parse().ok()?)?),
            ["suspend"] => Self::Suspend,
            ["resume", has_stopped] => Self::Resume { has_stopped: has_stopped.parse().ok()? },
            ["terminal"] => Self::TerminalWanted,
            ["started", group] => {
                // The holder may kill this group, and killing group 1 would mean all processes.
                Self::Started(Pid::from_raw(group.parse().ok().filter(|id| *id > 1)?)?)
            }
            ["exited", status] => Self::Exited(ExitStatus::from_raw(status.parse().ok()?)),
            ["expired"] => Self::Expired,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_in_order_before_the_end_of_the_stream() {
        let (holder, remote) = Channel::pair().unwrap();
        let mut supervisor = Channel::new(remote).unwrap();
        assert_eq!(supervisor.receive().unwrap(), None);
        let lease = Lease { terminate_at: Duration::from_secs(1), kill_at: Duration::from_secs(2) };
        let messages = [
            Message::Lease(lease),
            Message::Signal(Signal::HUP),
            Message::Suspend,
            Message::Resume { has_stopped: true },
            Message::TerminalWanted,
            // A raw status has the exit code, here 7, in its second byte.
            Message::Exited(ExitStatus::from_raw(7 << 8)),
            Message::Expired,
        ];
        messages.into_iter().try_for_each(|message| holder.send(message)).unwrap();
        drop(holder);
        for message in messages {
            assert_eq!(supervisor.receive().unwrap(), Some(message));
        }
        // A process that another test is starting has a copy of the socket until it calls `exec`.
        testkit::wait::until("the end of the stream", || supervisor.receive().is_err());
    }
}
