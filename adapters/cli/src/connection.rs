//! A connection for single commands, which the client for locks does not send.

use core::convert::Infallible;
use core::future::poll_fn;
use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::time::Instant as Monotonic;

use bytes::{Buf, BytesMut};
use quorlock_core::{
    Instant,
    commands::ServerInfo,
    session::{Received, Session},
};
use quorlock_resp::{DecodeLimits, Value, encode};
use quorlock_tokio::{NodeUrl, Runtime, Stream, TokioRuntime};
use tokio::time::timeout;

const CHUNK: usize = 4 * 1024;

/// A connection after its handshake.
pub(crate) struct AdminConnection {
    stream: Box<dyn Stream>,
    session: Session<()>,
    opened: Monotonic,
    /// How long the node may take to answer each command.
    patience: Duration,
}

/// Fails if `work` takes longer than `patience`.
pub(crate) async fn within<T>(
    patience: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let no_answer = |_| io::Error::other(format!("no answer in {patience:?}: try a longer --wait"));
    timeout(patience, work).await.map_err(no_answer)?
}

impl AdminConnection {
    /// Connects within `connect_timeout`, and does the handshake.
    ///
    /// # Errors
    /// The node can't be reached, or refuses the client.
    pub(crate) async fn open(
        url: NodeUrl,
        accept_eviction: bool,
        connect_timeout: Duration,
        patience: Duration,
    ) -> io::Result<Self> {
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::current()?);
        let stream = within(connect_timeout, url.target().connect(&runtime)).await?;
        let mut config = url.into_config();
        config.accept_eviction = accept_eviction;
        let mut connection = Self {
            stream,
            session: Session::new(config, DecodeLimits::DEFAULT),
            opened: Monotonic::now(),
            patience,
        };
        connection.session.open(connection.now());
        while !connection.session.is_ready() {
            connection.exchange(|_| {}).await?;
        }
        Ok(connection)
    }

    /// What the server has reported about itself.
    pub(crate) const fn info(&self) -> &ServerInfo {
        self.session.info()
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// The connection has failed. An error reply of the server is not an error here.
    pub(crate) async fn call<R>(
        &mut self,
        command: &[&[u8]],
        read: impl Fn(Value<'_>) -> R,
    ) -> io::Result<R> {
        let replies = self.call_all(&[command.to_vec()], read).await?;
        let reply = replies.into_iter().next();
        reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Sends several commands at once, and waits for all replies.
    ///
    /// # Errors
    /// See [`call`](Self::call).
    pub(crate) async fn call_all<R>(
        &mut self,
        commands: &[Vec<&[u8]>],
        read: impl Fn(Value<'_>) -> R,
    ) -> io::Result<Vec<R>> {
        for command in commands {
            let mut encoded = BytesMut::new();
            encode::command(&mut encoded, command);
            self.session.send(self.now(), (), &encoded);
        }
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            self.exchange(|received| match received {
                Received::Reply((), value, _) => replies.push(read(value)),
                Received::ChannelEnded(_) | Received::Message(..) | Received::Ready => {}
            })
            .await?;
        }
        Ok(replies)
    }

    /// Writes all output, then reads once.
    async fn exchange(&mut self, on: impl FnMut(Received<'_, ()>)) -> io::Result<()> {
        let mut output = BytesMut::new();
        let Ok(()) = self.session.write(self.now(), |bytes| {
            output.extend_from_slice(bytes);
            Ok::<_, Infallible>(bytes.len())
        });
        while !output.is_empty() {
            let written = poll_fn(|cx| self.stream.poll_write(cx, &output));
            let written = within(self.patience, written).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            output.advance(written);
        }
        let mut chunk = [0; CHUNK];
        let read = async {
            let read = poll_fn(|cx| self.stream.poll_read(cx, &mut chunk)).await;
            let reason = match read {
                Ok(0) => "the server closed the connection".to_owned(),
                Ok(length) => return Ok(length),
                Err(error) => error.to_string(),
            };
            let reason = self.session.explain_end(&reason);
            Err(io::Error::other(String::from(reason)))
        };
        let read = within(self.patience, read).await?;
        let bytes = chunk.get(..read).unwrap_or_default();
        self.session
            .receive(self.now(), bytes, on)
            .map_err(io::Error::other)
    }

    fn now(&self) -> Instant {
        Instant::since_origin(self.opened.elapsed())
    }
}
