//! Nodes in the memory of this process, on the client's own thread: each run takes the same steps.

use core::net::{Ipv4Addr, SocketAddr};
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;
use std::time::Instant;

use quorlock_driver::{Runtime, Stream, Task, Timer};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerConfig, ServerTime};
use quorlock_tokio::TokioRuntime;

use crate::commands::micros;

/// The runtime of tokio, with connections to nodes in memory. The port is the number of the node.
#[derive(Debug)]
pub(crate) struct InMemory {
    nodes: Vec<MemoryNode>,
    tokio: TokioRuntime,
}

impl InMemory {
    pub(crate) fn new(nodes: usize) -> Self {
        let node = |_| MemoryNode::new(ServerConfig::default(), now());
        Self {
            nodes: (0..nodes).map(node).collect(),
            tokio: TokioRuntime::current().expect("a runtime"),
        }
    }

    /// The URLs have a host name, as those of most users do. So the counts include the client's watch on each name.
    pub(crate) fn urls(&self) -> Vec<String> {
        let ports = 1..=self.nodes.len();
        ports.map(|port| format!("redis://node:{port}")).collect()
    }
}

fn now() -> ServerTime {
    ServerTime::from_micros(micros().unsigned_abs())
}

#[async_trait::async_trait]
impl Runtime for InMemory {
    async fn resolve(&self, _: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![(Ipv4Addr::LOCALHOST, port).into()])
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let node = self.nodes[usize::from(address.port()) - 1].clone();
        let connection = node.connect().map_err(io::Error::other)?;
        Ok(Box::new(Pipe {
            connection,
            node,
            answers: Vec::new(),
            on_the_way: false,
        }))
    }

    fn spawn(&self, task: Task) {
        self.tokio.spawn(task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.tokio.timer(at)
    }
}

/// A connection whose answers arrive when the client's task runs the next time.
struct Pipe {
    connection: MemoryConnection,
    node: MemoryNode,
    answers: Vec<u8>,
    on_the_way: bool,
}

impl Stream for Pipe {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        if self.on_the_way {
            self.on_the_way = false;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.answers.is_empty() {
            return Poll::Pending;
        }
        let len = buffer.len().min(self.answers.len());
        buffer[..len].copy_from_slice(&self.answers[..len]);
        self.answers.drain(..len);
        Poll::Ready(Ok(len))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        answer(self, bytes);
        self.on_the_way = true;
        cx.waker().wake_by_ref();
        Poll::Ready(Ok(bytes.len()))
    }
}

/// The work of the node, which is not counted. Valgrind knows this function by its name.
#[inline(never)]
fn answer(pipe: &mut Pipe, bytes: &[u8]) {
    allocation_counter::opt_out(|| {
        pipe.node.set_now(now());
        pipe.connection.send(bytes);
        pipe.answers.extend(pipe.connection.receive());
    });
}
