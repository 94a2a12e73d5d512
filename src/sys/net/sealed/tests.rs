//! Records over a pipe that takes and returns only a few bytes at a time.

use std::collections::VecDeque;

use super::*;

/// A non-blocking pipe that holds at most `capacity` bytes.
struct Pipe {
    bytes: VecDeque<u8>,
    capacity: usize,
}

impl Pipe {
    fn new(capacity: usize) -> Self {
        Self { bytes: VecDeque::new(), capacity }
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.bytes.read(buffer)? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match bytes.len().min(self.capacity - self.bytes.len()) {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => self.bytes.write(&bytes[..count]),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the two ends of a connection.
fn pair() -> (Sealed, Sealed) {
    let builder = || snow::Builder::new("Noise_NN_25519_AESGCM_SHA256".parse().unwrap());
    let mut ends = [builder().build_initiator().unwrap(), builder().build_responder().unwrap()];
    for _ in 0..2 {
        let mut message = [0; 64];
        let length = ends[0].write_message(&[], &mut message).unwrap();
        ends[1].read_message(&message[..length], &mut []).unwrap();
        ends.reverse();
    }
    ends.map(|end| Sealed::new(end.into_transport_mode().unwrap())).into()
}

/// Returns the records for `parts`, one for each.
fn sealed(sender: &mut Sealed, parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        assert_eq!(sender.write(&mut bytes, &[IoSlice::new(part)]).unwrap(), part.len());
    }
    bytes
}

/// Reads until the end or an error, and returns the content with the kind of that error.
fn read_all(receiver: &mut Sealed, mut bytes: &[u8]) -> (Vec<u8>, Option<io::ErrorKind>) {
    let mut content = Vec::new();
    loop {
        let mut buffer = [0; 3];
        match receiver.read(&mut bytes, &mut buffer) {
            Ok(0) => return (content, None),
            Ok(count) => content.extend(&buffer[..count]),
            Err(error) => return (content, Some(error.kind())),
        }
    }
}

#[test]
fn bytes_arrive_in_order_whatever_the_sizes_and_leave_no_buffer_behind() {
    let data: Vec<u8> = (0..150_000_u32).map(|number| (number % 251) as u8).collect();
    for (capacity, buffer_bytes) in [(7, 70_000), (5_000, 1_000), (1 << 20, 16_390), (1 << 20, 99)]
    {
        let (mut sender, mut receiver) = pair();
        let mut pipe = Pipe::new(capacity);
        let (mut written, mut arrived) = (0, Vec::new());
        let mut buffer = vec![0; buffer_bytes];
        while arrived.len() < data.len() {
            let (short, long) = data[written..].split_at(8.min(data.len() - written));
            match sender.write(&mut pipe, &[short, &[], long].map(IoSlice::new)) {
                Ok(count) => written += count,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
            assert!(sender.unsent.len() < BATCH_BYTES + RECORD_BYTES_MAX + 100);
            match receiver.read(&mut pipe, &mut buffer) {
                Ok(count) => arrived.extend_from_slice(&buffer[..count]),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
        }
        assert!(arrived == data, "{capacity}, {buffer_bytes}");
        assert!(receiver.read(&mut pipe, &mut buffer).is_err() && !receiver.has_input());
        let buffers = [&sender.unsent, &receiver.received, &receiver.opened];
        assert_eq!(buffers.map(Vec::capacity), [0; 3]);
    }
}

#[test]
fn a_changed_record_yields_none_of_its_bytes() {
    let record_bytes = PREFIX_BYTES + 3 + TAG_BYTES;
    for position in record_bytes..2 * record_bytes {
        let (mut sender, mut receiver) = pair();
        let mut bytes = sealed(&mut sender, &[b"one", b"two", b"end"]);
        bytes[position] ^= 1;
        assert_eq!(read_all(&mut receiver, &bytes).0, b"one", "byte {position}");
    }
}

#[test]
fn repeated_missing_reflected_and_empty_records_are_refused() {
    let invalid = Some(io::ErrorKind::InvalidData);
    let (mut sender, mut receiver) = pair();
    let first = sealed(&mut sender, &[b"one"]);
    assert_eq!(read_all(&mut receiver, &first.repeat(2)), (b"one".to_vec(), invalid));
    assert_eq!(read_all(&mut sender, &first), (Vec::new(), invalid));

    let (mut sender, mut receiver) = pair();
    sealed(&mut sender, &[b"one"]);
    assert_eq!(read_all(&mut receiver, &sealed(&mut sender, &[b"two"])), (Vec::new(), invalid));

    let (mut sender, mut receiver) = pair();
    sender.seal(&[]).unwrap();
    assert_eq!(read_all(&mut receiver, &sender.unsent), (Vec::new(), invalid));
}

#[test]
fn both_ends_change_their_key_at_the_same_record() {
    let (mut sender, mut receiver) = pair();
    let bytes = sealed(&mut sender, &vec![&b"x"[..]; RECORDS_PER_KEY as usize - 1]);
    assert_eq!(read_all(&mut receiver, &bytes).0.len() as u64, RECORDS_PER_KEY - 1);
    let [last, next] = [b"a", b"b"].map(|part| sealed(&mut sender, &[part]));
    assert_eq!(read_all(&mut receiver, &[&last[..], &next].concat()), (b"ab".to_vec(), None));

    // The key of the last record no longer opens it.
    receiver.keys.set_receiving_nonce(RECORDS_PER_KEY - 1);
    assert_eq!(read_all(&mut receiver, &last).1, Some(io::ErrorKind::InvalidData));
}
