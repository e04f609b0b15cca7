//! A sans-I/O WebSocket server codec (RFC 6455).
//!
//! ```text
//! request head ─ accept ─ 101 ─ Next::Upgrade ─▶ Upgraded { stream, unread, … }
//!                                                   │ bytes in the caller's buffer
//!                                                   ▼
//!                           Decoder::feed ─ Events ─ Event | ProtocolError
//!                           header, close_frame ─▶ bytes to write
//! ```
//!
//! ## Why a custom codec
//!
//! A gateway holds 100,000 connections, nearly all idle. A codec that owns its socket keeps buffers for each
//! (typically tens of kilobytes) and must encode every message itself, whereas a gateway writes one encoded
//! frame to thousands of connections. Here an idle connection costs the 16 bytes of its [`Decoder`]: the read
//! buffer is on the caller's stack, and only partial frames and messages are stored.
//!
//! ## Limits
//!
//! No extensions or subprotocols are negotiated, and outgoing messages are never fragmented. The codec sends
//! nothing itself: the caller responds to an [`Event::Ping`] with a pong, and to an [`Event::Close`] or a
//! [`ProtocolError`] with a [`close_frame`].

mod close;
mod decoder;
mod frame;
mod handshake;

pub use close::close_frame;
pub use decoder::{Decoder, Event, Events, MESSAGE_MAX};
pub use frame::{Opcode, ProtocolError, header};
pub use handshake::{accept, is_upgrade};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use frame::Fault;
