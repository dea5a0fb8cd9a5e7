//! A small blocking RESP client. Tests use it to look at servers without the product.

use core::assert_matches;
use core::net::SocketAddr;
use core::ops::Range;
use core::time::Duration;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use bytes::BytesMut;
use quorlock_resp::{DecodeLimits, Decoder, Frame, Value, encode};

use crate::deployment::is_kept;
use crate::servers::Server;

/// The test fails if a reply, a connection or a write takes longer.
const PATIENCE: Duration = Duration::from_secs(5);

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// A connection that sends one command after the other.
pub struct Connection {
    stream: Box<dyn Stream>,
    decoder: Decoder,
    input: BytesMut,
}

impl Connection {
    /// Connects to `server` and logs in if it has a password.
    #[must_use]
    pub fn to(server: &Server) -> Self {
        let mut connection = Self::open(server.address())
            .unwrap_or_else(|error| panic!("connecting to {}: {error}", server.address()));
        if let Some(password) = server.password() {
            connection.call(&["AUTH", password]);
        }
        connection
    }

    /// Connects over TCP. Each reply may take five seconds.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Self::open_patient(address, PATIENCE)
    }

    /// Connects over TCP. Each reply may take `patience`.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn open_patient(address: SocketAddr, patience: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        Ok(Self::over(Box::new(stream)))
    }

    /// Connects to a Unix socket.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn open_unix(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Self::over(Box::new(stream)))
    }

    /// Sends a command and waits for its reply, which may be an error reply.
    ///
    /// Panics if there is no reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> Frame {
        self.try_call(arguments).unwrap_or_else(|error| {
            let words: Vec<_> = arguments
                .iter()
                .map(|word| String::from_utf8_lossy(word.as_ref()))
                .collect();
            panic!("no reply to {words:?}: {error}")
        })
    }

    /// Sends a command whose reply must be `OK`.
    ///
    /// Panics with any other reply.
    pub fn order<A: AsRef<[u8]>>(&mut self, arguments: &[A]) {
        let reply = self.call(arguments);
        assert_matches!(
            reply.value(),
            Value::Simple(b"OK"),
            "the reply to {:?} was {:?}",
            String::from_utf8_lossy(arguments[0].as_ref()),
            reply.value()
        );
    }

    /// Gives slots to a node of a cluster. It names each slot, because Redis 6 has no `ADDSLOTSRANGE`.
    pub fn add_slots(&mut self, slots: Range<usize>) {
        let mut command = vec!["CLUSTER".to_owned(), "ADDSLOTS".to_owned()];
        command.extend(slots.map(|slot| slot.to_string()));
        self.order(&command);
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// `TimedOut` or `WouldBlock` without a reply in time, `UnexpectedEof` if the server closed the connection, `InvalidData` if
    /// the reply is not RESP, or another error of the operating system.
    pub fn try_call<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> io::Result<Frame> {
        let words: Vec<&[u8]> = arguments.iter().map(AsRef::as_ref).collect();
        let mut request = BytesMut::new();
        encode::command(&mut request, &words);
        self.send(&request)?;
        self.receive()
    }

    /// Sends bytes unchanged.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Waits for the next frame: a reply, or a push of RESP3.
    ///
    /// # Errors
    /// As [`Self::try_call`].
    pub fn receive(&mut self) -> io::Result<Frame> {
        loop {
            let frame = self.decoder.decode_frame(&mut self.input);
            if let Some(frame) =
                frame.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
            {
                return Ok(frame);
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.input.extend_from_slice(&chunk[..length]),
            }
        }
    }

    fn over(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            decoder: Decoder::new(DecodeLimits::DEFAULT),
            input: BytesMut::new(),
        }
    }
}

/// All keys in database 0, sorted, except the keys of armed nodes and token counters. Bytes that are not UTF-8 appear as U+FFFD.
#[must_use]
pub fn keys(server: &Server) -> Vec<String> {
    let reply = Connection::to(server).call(&["KEYS", "*"]);
    let Value::Array(items) = reply.value() else {
        panic!("KEYS answered {:?}", reply.value())
    };
    let mut keys: Vec<String> = items
        .map(|item| {
            let Value::Bulk(key) = item else {
                panic!("KEYS listed {item:?}")
            };
            String::from_utf8_lossy(key).into_owned()
        })
        .collect();
    keys.retain(|key| !is_kept(key));
    keys.sort_unstable();
    keys
}
