//! Serves one RESP connection: reads the available input, runs every complete command, and sends the replies
//! in one write.
//!
//! ## Buffers
//!
//! Buffers are thread-local. A connection owns bytes only while it has a partial command or unsent replies.
//! So ten thousand idle clients cost only their state, and a busy client finds the buffer already in the CPU
//! cache.
//!
//! ## Deferred commands
//!
//! A command that can be served from memory runs immediately, even behind a deferred one. Replies stay in
//! order because deferred replies are spliced in at their offsets. Up to [`DEFERRED_MAX`] commands of a
//! connection are deferred concurrently. A command that changes state starts after all earlier ones have
//! completed, and later ones wait for it.
//!
//! ## Clients that do not read
//!
//! A client may send a pipeline of any length before reading the first reply, so a server that stopped
//! reading until its replies were consumed would deadlock. The server keeps reading and buffers replies up to
//! `unsent_max`. Beyond that it disconnects the client, as Redis does.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use seawall_policy::admission::{AdmissionRequest, Rejection};
use seawall_policy::priority::Priority;
use seawall_policy::shed::Decision;
use seawall_resp::builtin::Builtin;
use seawall_resp::clients::ClientInfo;
use seawall_resp::command::Order;
use seawall_resp::context::{ConnectionAction, unknown_command, wrong_arity};
use seawall_resp::decoder::Decoder;
use seawall_resp::encoder::{Protocol, Reply};
use seawall_resp::port::Access;
use seawall_resp::transaction::{Block, EXEC_WRITES};
use tokio::time::{Instant, Sleep};

use super::channel::Channel;
use super::join_all::JoinAll;
use super::server::{Commands, DisconnectReason, Next, Port};
use super::session::Session;
use super::trace::Announced;
use crate::access::Level;
use crate::trace::{Scoped, Span};

/// Bytes per read. A short read shows that the socket is drained, which saves a system call.
const READ_SIZE: usize = 64 * 1024;
/// Reads, or full reply buffers, that one connection may process before yielding to the others.
const ROUNDS_MAX: u32 = 4;
/// Replies are sent once this many bytes have accumulated.
const FLUSH_THRESHOLD: usize = 256 * 1024;
/// The thread's output buffer shrinks to this capacity after a large reply.
const OUTPUT_RETAINED: usize = 1 << 20;
/// Maximum concurrent deferred commands per connection.
const DEFERRED_MAX: usize = 64;
/// Deferred batches after which a connection yields, even if they all completed immediately.
const BATCHES_MAX: u64 = 16;
/// Delay for a write that the shedder would reject. An error would make a bulk loader resend nine writes in
/// ten, which adds load. A delay applies backpressure, because the connection reads nothing meanwhile. A
/// hundred clients then write at most 1,000 times a second, a tenth of one core's capacity.
const SHED_WRITE_DELAY: Duration = Duration::from_millis(100);
/// Capacity of the partial-command buffer that is retained between commands.
const UNREAD_RETAINED: usize = 4096;
/// Prefixes of errors that are not the client's fault: the equivalents of HTTP 503 and 504.
const SERVER_ERROR_PREFIXES: [&str; 4] = ["-TRYAGAIN ", "-LOADING ", "-LATE ", "-UNKNOWN "];

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::new(Buffers { input: vec![0; READ_SIZE], output: Vec::new() });
}

/// Used by one connection at a time, and never across a wait.
struct Buffers {
    input: Vec<u8>,
    output: Vec<u8>,
}

pub(super) struct Connection<C: Commands> {
    port: Arc<Port<C>>,
    stream: Channel,
    decoder: Decoder,
    session: Session,
    state: C::Memory,
    unread: Vec<u8>,
    may_have_command: bool,
    /// Replies that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// Bytes of `unsent` already written.
    sent: usize,
    is_closing: bool,
    idle: Pin<Box<Sleep>>,
    /// There was activity since `idle` was last reset.
    had_activity: bool,
    draining: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// `idle` and `draining` may have fired without being polled.
    must_poll_timers: bool,
}

enum Turn<L> {
    Closed,
    Wait(Batch<L>),
}

/// Deferred commands, and the immediate replies around them.
struct Batch<L> {
    replies: Vec<u8>,
    /// Each with the offset in `replies` at which its reply belongs.
    deferred: Vec<(usize, Deferred<L>)>,
    is_exclusive: bool,
}

struct Deferred<L> {
    command: L,
    /// Delay imposed by load shedding before the command starts.
    delay: Duration,
    protocol: Protocol,
    span: Option<Arc<Span>>,
}

enum ServeOutcome<L> {
    /// No complete command is left.
    NeedInput,
    /// The output buffer must be sent first.
    Flush,
    /// The remaining commands run after this batch completes.
    Wait(Batch<L>),
    Abort,
}

impl<C: Commands> Connection<C> {
    pub(super) fn new(port: Arc<Port<C>>, stream: Channel, client: Arc<ClientInfo>) -> Connection<C> {
        let identity = port.access.anonymous();
        let mut decoder = Decoder::new(port.limits.request);
        decoder.set_unauthenticated(!identity.is_authenticated());
        Connection {
            idle: Box::pin(tokio::time::sleep(port.limits.idle_max)),
            draining: Some(Box::pin(port.draining())),
            session: Session {
                client,
                protocol: Protocol::default(),
                identity,
                block: None,
                announced: None,
            },
            port,
            stream,
            decoder,
            state: C::Memory::default(),
            unread: Vec::new(),
            may_have_command: false,
            unsent: Vec::new(),
            sent: 0,
            is_closing: false,
            had_activity: false,
            must_poll_timers: true,
        }
    }

    pub(super) async fn run(mut self) {
        for batches in 1_u64.. {
            let turn = poll_fn(|cx| BUFFERS.with_borrow_mut(|buffers| self.poll_turn(cx, buffers))).await;
            let Ok(Turn::Wait(batch)) = turn else { return };
            // Boxed, so that connections that never defer do not pay for this future's size.
            let mut replies = Box::pin(self.run_batch(batch)).await;
            self.must_poll_timers = true;
            self.had_activity = true;
            if self.send(&mut replies).is_err() {
                return;
            }
            if batches.is_multiple_of(BATCHES_MAX) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Makes as much progress as possible without waiting.
    fn poll_turn(&mut self, cx: &mut Context<'_>, buffers: &mut Buffers) -> Poll<io::Result<Turn<C::Later>>> {
        // Linux still delivers what arrived before a reset. A process that was frozen would apply a write that the
        // client has given up, after the client's later ones.
        if self.stream.is_reset() {
            return Poll::Ready(Ok(Turn::Closed));
        }

        let Buffers { input, output } = buffers;
        // Another connection may have closed or panicked with replies still in the buffer.
        output.clear();
        let mut has_read = false;
        let mut rounds = 0;
        loop {
            if self.is_closing {
                // Discard any input after the last command.
                (self.may_have_command, self.unread) = (false, Vec::new());
            }
            if rounds == ROUNDS_MAX {
                // Other wake-ups will be merged into this one, so the timers must be polled next time.
                self.must_poll_timers = true;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            rounds += 1;
            let outcome = if self.may_have_command {
                let unread = std::mem::take(&mut self.unread);
                self.serve_buffered(unread, output)
            } else {
                if !self.unsent.is_empty() {
                    self.send(output)?;
                }
                if self.is_closing {
                    if self.can_close() {
                        return Poll::Ready(Ok(Turn::Closed));
                    }
                    return self.poll_idle(cx, has_read);
                }
                let received = match self.stream.read(input)? {
                    Poll::Pending => return self.poll_idle(cx, has_read),
                    Poll::Ready(bytes) => &input[..bytes],
                };
                if received.is_empty() {
                    return Poll::Ready(Ok(Turn::Closed));
                }
                has_read = true;
                if self.unread.is_empty() {
                    let (consumed, outcome) = self.serve(received, output);
                    self.unread.extend_from_slice(&received[consumed..]);
                    outcome
                } else {
                    let mut unread = std::mem::take(&mut self.unread);
                    unread.extend_from_slice(received);
                    self.serve_buffered(unread, output)
                }
            };
            self.may_have_command = false;
            match outcome {
                ServeOutcome::NeedInput => self.send(output)?,
                ServeOutcome::Flush => {
                    self.may_have_command = true;
                    self.send(output)?;
                }
                ServeOutcome::Wait(mut batch) => {
                    self.may_have_command = !self.unread.is_empty();
                    // A deferred command may wait for the disk, so send the replies before it now.
                    let first = batch.deferred.first().map_or(output.len(), |(offset, _)| *offset);
                    batch.replies = output.split_off(first);
                    batch.deferred.iter_mut().for_each(|(offset, _)| *offset -= first);
                    self.send(output)?;
                    return Poll::Ready(Ok(Turn::Wait(batch)));
                }
                ServeOutcome::Abort => {
                    output.clear();
                    return Poll::Ready(Ok(Turn::Closed));
                }
            }
        }
    }

    fn serve_buffered(&mut self, mut unread: Vec<u8>, output: &mut Vec<u8>) -> ServeOutcome<C::Later> {
        let (consumed, outcome) = self.serve(&unread, output);
        unread.drain(..consumed);
        if unread.is_empty() && unread.capacity() > UNREAD_RETAINED {
            unread = Vec::new();
        }
        self.unread = unread;
        outcome
    }

    /// Runs the complete commands in `bytes` and appends their replies to `output`. Returns the number of
    /// bytes consumed and the reason for stopping.
    fn serve(&mut self, bytes: &[u8], output: &mut Vec<u8>) -> (usize, ServeOutcome<C::Later>) {
        let Connection { port, decoder, session, state, is_closing, .. } = self;
        // Up to a tick behind: precise enough for a deadline, at a tenth of the cost.
        let now = port.clock.coarse();
        let batch_context = port.commands.moment(now, port.deadline(now));
        port.access.refresh(&mut session.identity);
        let mut deferred = Vec::new();
        let (mut consumed, mut commands) = (0, 0);
        let mut reply = Reply::new(output, session.protocol);
        let (mut is_exclusive, mut is_aborted, mut must_flush) = (false, false, false);
        loop {
            if reply.len() >= FLUSH_THRESHOLD || deferred.len() >= DEFERRED_MAX {
                must_flush = true;
                break;
            }
            let decoded = match decoder.decode(&bytes[consumed..]) {
                Ok(decoded) => decoded,
                Err(error) => {
                    port.metrics.record_disconnect(DisconnectReason::Protocol);
                    let mut message = b"ERR ".to_vec();
                    error.write_message(&mut message);
                    reply.error(message);
                    *is_closing = true;
                    break;
                }
            };
            let Some(command) = decoded.command else {
                consumed += decoded.bytes;
                break;
            };
            let verb = match port.commands.find(command.name()) {
                Some(verb) => Ok(verb),
                None => match Builtin::find(command.name()) {
                    Some(builtin) => Err(builtin),
                    None => {
                        drop(Announced::next(&mut session.announced, "unknown"));
                        unknown_command(&command, &mut reply);
                        Block::abort(&mut session.block);
                        consumed += decoded.bytes;
                        commands += 1;
                        continue;
                    }
                },
            };
            let spec = match verb {
                Ok(verb) => port.commands.spec(verb),
                Err(Builtin::Exec) if session.block.as_ref().is_some_and(|block| block.has_writes) => {
                    &EXEC_WRITES
                }
                Err(builtin) => builtin.spec(),
            };
            if spec.order != Order::Free && !deferred.is_empty() {
                // It is decoded again once the earlier commands have completed.
                break;
            }
            consumed += decoded.bytes;
            commands += 1;
            let span = Announced::next(&mut session.announced, spec.name);
            if !spec.accepts_arity(command.len()) {
                wrong_arity(spec.name, &mut reply);
                Block::abort(&mut session.block);
                continue;
            }
            let needed = match verb {
                _ if spec.order == Order::Write => Some(Level::Write),
                Ok(_) => Some(Level::Read),
                Err(builtin) => builtin.needs_access().then_some(Level::Read),
            };
            if let Some(needed) = needed.filter(|needed| !session.identity.allows(*needed)) {
                port.access.deny(&session.identity, spec.name, needed, &mut reply);
                Block::abort(&mut session.block);
                if matches!(verb, Err(Builtin::Exec)) && session.block.take().is_some() {
                    port.commands.discard(state);
                }
                // As Redis does for a deleted user. A pool then reconnects with its current token.
                if session.identity.is_revoked() {
                    port.metrics.record_disconnect(DisconnectReason::Revoked);
                    *is_closing = true;
                    break;
                }
                continue;
            }
            if session.block.is_some() && !verb.is_err_and(Builtin::runs_in_multi) {
                let mut context = session.context(&**port, state, now);
                context.enqueue(verb.err(), spec, &command, &mut reply);
                continue;
            }
            // P0 is never shed, so skip the check.
            let decision = match spec.priority {
                Priority::P0 => Decision::Admit,
                priority => port.admission.decide(priority),
            };
            let delay = match decision {
                Decision::Admit => Duration::ZERO,
                Decision::Delay(delay) => delay,
                Decision::Reject if spec.order == Order::Write => SHED_WRITE_DELAY,
                Decision::Reject => {
                    drop(port.admission.reject(Rejection::Shed, now));
                    port.metrics.failures.inc();
                    span.inspect(|span| span.fail("TRYAGAIN"));
                    write_overloaded(&mut reply);
                    continue;
                }
            };
            match verb {
                Ok(verb) => match port.commands.answer(verb, &command, &batch_context, state, &mut reply) {
                    Next::Answered => {}
                    Next::Later(command) => {
                        let protocol = session.protocol;
                        deferred.push((reply.len(), Deferred { command, delay, protocol, span }));
                        if spec.order != Order::Free {
                            is_exclusive = true;
                            break;
                        }
                    }
                },
                Err(Builtin::Exec) if session.block.is_some() => {
                    let protocol = session.protocol;
                    let mut context = session.context(&**port, state, now);
                    if let Some(command) = context.exec(&batch_context, &mut reply) {
                        deferred.push((reply.len(), Deferred { command, delay, protocol, span }));
                        is_exclusive = true;
                        break;
                    }
                }
                Err(builtin) => {
                    let mut context = session.context(&**port, state, now);
                    match context.execute(builtin, &command, &mut reply) {
                        ConnectionAction::KeepOpen => {
                            decoder.set_unauthenticated(!session.identity.is_authenticated())
                        }
                        ConnectionAction::Close => {
                            *is_closing = true;
                            break;
                        }
                        ConnectionAction::StartTrace => {
                            let system = port.commands.system();
                            session.announced =
                                Announced::start(port.tracer.as_ref(), system, &command, &mut reply);
                        }
                        ConnectionAction::Abort => {
                            warn_of_http_request();
                            is_aborted = true;
                            break;
                        }
                    }
                }
            }
        }
        port.metrics.commands.inc_by(commands);
        let outcome = if is_aborted {
            ServeOutcome::Abort
        } else if !deferred.is_empty() {
            ServeOutcome::Wait(Batch { replies: Vec::new(), deferred, is_exclusive })
        } else if must_flush {
            ServeOutcome::Flush
        } else {
            ServeOutcome::NeedInput
        };
        (consumed, outcome)
    }

    /// Runs a deferred batch and returns all its replies in order.
    async fn run_batch(&mut self, batch: Batch<C::Later>) -> Vec<u8> {
        let Batch { replies, deferred, is_exclusive } = batch;
        let port = &self.port;
        let (offsets, deferred): (Vec<_>, Vec<_>) = deferred.into_iter().unzip();
        let mut results = if is_exclusive {
            let mut results = Vec::with_capacity(1);
            for Deferred { command, delay, protocol, span } in deferred {
                let reply_future = port.commands.wait_alone(command, &mut self.state, protocol);
                results.push(with_permit(port, delay, span, reply_future).await);
            }
            results
        } else {
            let state = &self.state;
            let futures = deferred.into_iter().map(|Deferred { command, delay, protocol, span }| {
                with_permit(port, delay, span, port.commands.wait(command, state, protocol))
            });
            JoinAll::new(futures).await
        };
        if let ([0], true, [_]) = (&offsets[..], replies.is_empty(), &results[..]) {
            return results.swap_remove(0);
        }
        let mut merged = Vec::with_capacity(replies.len() + results.iter().map(Vec::len).sum::<usize>());
        let mut from = 0;
        for (offset, result) in offsets.into_iter().zip(results) {
            merged.extend_from_slice(&replies[from..offset]);
            merged.extend_from_slice(&result);
            from = offset;
        }
        merged.extend_from_slice(&replies[from..]);
        merged
    }

    /// Writes as much as the socket accepts and buffers the rest.
    fn send(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        let mut offset = 0;
        if self.unsent.is_empty() {
            while offset < output.len() {
                match self.stream.write(&output[offset..]) {
                    Poll::Ready(written) => offset += written?,
                    Poll::Pending => break,
                }
            }
        }
        let buffered = self.buffer_unsent(&output[offset..]);
        output.clear();
        output.shrink_to(OUTPUT_RETAINED);
        buffered?;
        while self.sent < self.unsent.len() {
            match self.stream.write(&self.unsent[self.sent..]) {
                Poll::Ready(written) => {
                    let written = written?;
                    self.sent += written;
                    self.port.unsent.fetch_sub(written, Ordering::Relaxed);
                }
                Poll::Pending => return Ok(()),
            }
        }
        self.unsent = Vec::new();
        self.sent = 0;
        Ok(())
    }

    fn buffer_unsent(&mut self, replies: &[u8]) -> io::Result<()> {
        if replies.is_empty() {
            return Ok(());
        }
        let limits = &self.port.limits;
        let pending = self.unsent.len() - self.sent + replies.len();
        let total = self.port.unsent.fetch_add(replies.len(), Ordering::Relaxed) + replies.len();
        // Compact once more than half of the buffer has been sent.
        if self.sent > self.unsent.len() / 2 {
            self.unsent.drain(..self.sent);
            self.sent = 0;
        }
        self.unsent.extend_from_slice(replies);
        // Always accept a single reply of any size: it is already in memory.
        if pending > limits.unsent_max.max(replies.len())
            || total > limits.unsent_total_max.max(replies.len())
        {
            self.port.metrics.record_disconnect(DisconnectReason::Unsent);
            let id = self.session.client.id;
            tracing::warn!(
                client = id,
                bytes = pending,
                "disconnecting a client that does not read its replies"
            );
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }

    /// Whether closing now would lose no reply. Flushes the round's buffered writes to find out. If input has
    /// just arrived, its readiness event is still to come.
    fn can_close(&mut self) -> bool {
        self.unsent.is_empty()
            && self.stream.flush().is_ready()
            && (self.is_closing || self.stream.has_no_input())
    }

    /// Called when no progress is possible. Polls the drain signal and the idle timer, except after a wake-up
    /// for input: doing so on every request would cost as much as the request. Both wake the connection on
    /// their own.
    fn poll_idle(&mut self, cx: &mut Context<'_>, has_read: bool) -> Poll<io::Result<Turn<C::Later>>> {
        let closed = Poll::Ready(Ok(Turn::Closed));
        if self.port.is_draining() && self.can_close() {
            return closed;
        }
        self.had_activity |= has_read;
        if has_read && !self.must_poll_timers {
            return Poll::Pending;
        }
        self.must_poll_timers = false;
        if let Some(draining) = &mut self.draining
            && draining.as_mut().poll(cx).is_ready()
        {
            self.draining = None;
            if self.can_close() {
                return closed;
            }
        }
        loop {
            ready!(self.idle.as_mut().poll(cx));
            // If input has just arrived, its readiness event is still to come, unless the connection is
            // closing.
            if !std::mem::take(&mut self.had_activity) && (self.is_closing || self.stream.has_no_input()) {
                self.port.metrics.record_disconnect(DisconnectReason::Idle);
                return closed;
            }
            // A deadline that overflows the clock needs no timer.
            let Some(next) = Instant::now().checked_add(self.port.limits.idle_max) else {
                return Poll::Pending;
            };
            self.idle.as_mut().reset(next);
        }
    }
}

impl<C: Commands> Drop for Connection<C> {
    fn drop(&mut self) {
        self.port.unsent.fetch_sub(self.unsent.len() - self.sent, Ordering::Relaxed);
    }
}

/// Runs a deferred command while holding an admission permit.
async fn with_permit<C: Commands>(
    port: &Port<C>,
    delay: Duration,
    span: Option<Arc<Span>>,
    reply_future: impl Future<Output = Vec<u8>>,
) -> Vec<u8> {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let now = port.clock.now();
    // The shedding decision was made when the command was read.
    let reply = match port.admission.admit(&AdmissionRequest::new(Priority::P0), now) {
        Ok(_permit) => Scoped::new(span.as_deref().and_then(Span::context).cloned(), reply_future).await,
        Err(rejection) => {
            drop(port.admission.reject(rejection, now));
            let mut reply = Vec::new();
            write_overloaded(&mut Reply::new(&mut reply, Protocol::Two));
            reply
        }
    };
    port.metrics.wait_seconds.observe((delay + port.clock.now().since(now)).as_secs_f64());
    if let Some(prefix) = SERVER_ERROR_PREFIXES.iter().find(|prefix| reply.starts_with(prefix.as_bytes())) {
        port.metrics.failures.inc();
        span.inspect(|span| span.fail(prefix.trim_matches(['-', ' '])));
    }
    reply
}

#[cold]
fn warn_of_http_request() {
    tracing::warn!(
        target: "seawall_net::resp::builtin",
        "HTTP request on the RESP port, possibly a cross-protocol attack; closing the connection"
    );
}

/// Writes the overload error. `TRYAGAIN` is Redis's prefix for a retryable error.
fn write_overloaded(reply: &mut Reply<'_>) {
    reply.error("TRYAGAIN the server is overloaded; retry in 1000 ms");
}
