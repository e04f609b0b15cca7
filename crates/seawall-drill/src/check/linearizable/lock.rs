//! Sequential model of a lock with a fencing token: at most one holder, and each new holder gets a higher
//! token.
//!
//! Use it when acquiring returns the token. For registry keys only a read reveals it, and [`super::key`]
//! models both the value and the lock.

use std::fmt;

use super::{Call, Model};

/// The model of one lock.
#[derive(Debug, Clone, Copy)]
pub struct Lock;

/// An operation on a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Acquires the lock.
    Acquire {
        /// The acquiring client.
        holder: u64,
    },
    /// Releases the lock.
    Release {
        /// The releasing client.
        holder: u64,
    },
    /// A lease ends, releasing the lock if its owner holds it. For a lease that can expire, record this with
    /// [`super::Outcome::Unknown`] from the lease's start.
    EndLease {
        /// The lease's owner.
        holder: u64,
    },
}

/// The response to an [`Operation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LockResponse {
    /// The lock was acquired.
    Granted {
        /// The fencing token: higher than all earlier ones, or unchanged if the client already held the lock.
        fence: u64,
    },
    /// The lock was released or the lease ended.
    Done,
    /// Another client holds the lock, or the releasing client does not.
    Rejected,
}

/// What is known about a lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    holder: Option<u64>,
    /// Token of the last grant, or an exclusive lower bound unless `is_exact`.
    fence: u64,
    is_exact: bool,
}

impl Model for Lock {
    type Operation = Operation;
    type Response = LockResponse;
    type State = State;

    fn from_calls(_calls: &[Call<Lock>]) -> Lock {
        Lock
    }

    fn apply(&self, state: &State, operation: &Operation, response: Option<&LockResponse>) -> Option<State> {
        let holds = |client| state.holder == Some(client);
        let free = State { holder: None, ..*state };
        match (*operation, response.copied()) {
            (Operation::Acquire { holder }, Some(LockResponse::Granted { fence })) => {
                let is_valid = match state.holder {
                    Some(_) if !holds(holder) => false,
                    Some(_) if state.is_exact => fence == state.fence,
                    _ => fence > state.fence,
                };
                is_valid.then_some(State { holder: Some(holder), fence, is_exact: true })
            }
            (Operation::Acquire { holder }, None) => match state.holder {
                None => Some(State { holder: Some(holder), is_exact: false, ..*state }),
                Some(_) => holds(holder).then_some(*state),
            },
            (Operation::Acquire { holder }, Some(LockResponse::Rejected)) => {
                (state.holder.is_some() && !holds(holder)).then_some(*state)
            }
            (Operation::Release { holder }, None | Some(LockResponse::Done)) => holds(holder).then_some(free),
            (Operation::Release { holder }, Some(LockResponse::Rejected)) => {
                (!holds(holder)).then_some(*state)
            }
            (Operation::EndLease { holder }, None | Some(LockResponse::Done)) => {
                Some(if holds(holder) { free } else { *state })
            }
            _ => None,
        }
    }

    fn are_equivalent(&self, a: &Operation, b: &Operation) -> bool {
        a == b
    }

    fn is_read_only(_operation: &Operation, response: Option<&LockResponse>) -> bool {
        response == Some(&LockResponse::Rejected)
    }

    fn subject(operation: &Operation, _response: Option<&LockResponse>) -> Option<u64> {
        let (Operation::Acquire { holder } | Operation::Release { holder } | Operation::EndLease { holder }) =
            *operation;
        Some(holder)
    }

    fn subject_of(state: &State) -> Option<u64> {
        state.holder
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Acquire { holder } => write!(f, "acquire for {holder}"),
            Operation::Release { holder } => write!(f, "release by {holder}"),
            Operation::EndLease { holder } => write!(f, "end of {holder}'s lease"),
        }
    }
}

impl fmt::Display for LockResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockResponse::Granted { fence } => write!(f, "granted, fence {fence}"),
            LockResponse::Done => write!(f, "done"),
            LockResponse::Rejected => write!(f, "rejected"),
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let above = if self.is_exact { "" } else { "above " };
        match self.holder {
            Some(holder) => write!(f, "held by {holder}, fence {above}{}", self.fence),
            None => write!(f, "free, last fence {above}{}", self.fence),
        }
    }
}
