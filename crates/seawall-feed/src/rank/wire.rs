//! Binary encoding of ranker requests and responses. All values are little-endian.
//!
//! ```text
//! request   1 u8 | now u32 | explain u32 | n u32 | n × signals
//! signals   given: last u32, day f32, week f32, month f32 | received: the same | posted u32 | author_posts f32
//!           | author_followers u32 | likes u32 | comments u32 | shares u32                            (56 bytes)
//! response  1 u8 | model u64 | n u32 | n × score f32 | reasons: none or 5 × f32
//! ```
//!
//! The first byte is the version. `explain` is a candidate index, or 2^32 - 1 for none. The length is checked
//! against `n` before anything is allocated.

use bytes::{Buf, BufMut, TryGetError};

use super::{CandidateSignals, DecayedCounts, Reason};

/// Maximum candidates per request: four times the 500 of a feed.
pub const CANDIDATES_MAX: usize = 2_000;
/// Maximum request size, in bytes.
pub const REQUEST_MAX: usize = REQUEST_HEADER_LEN + CANDIDATES_MAX * SIGNALS_LEN;

const VERSION: u8 = 1;
const REQUEST_HEADER_LEN: usize = 1 + 3 * 4;
const SIGNALS_LEN: usize = 56;
const SCORE_LEN: usize = 4;
const REASONS_LEN: usize = 4 * Reason::ALL.len();
/// The `explain` value for no candidate.
const NO_EXPLAIN: u32 = u32::MAX;

/// Requests scores for one reader's candidates.
#[derive(Debug, Clone, PartialEq)]
pub struct RankRequest {
    /// Current time, in Unix seconds.
    pub now: u32,
    /// At most [`CANDIDATES_MAX`]; the ranker rejects more.
    pub candidates: Vec<CandidateSignals>,
    /// Index of a candidate whose score should be explained.
    pub explain: Option<u32>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RankResponse {
    /// Version of the model used.
    pub model: u64,
    /// One score per candidate, in request order; see [`Model::scores`](super::Model::scores).
    pub scores: Vec<f32>,
    /// Score contributions in [`Reason::ALL`] order; see [`Model::reasons`](super::Model::reasons).
    pub reasons: Option<[f32; Reason::ALL.len()]>,
}

/// Why a request or response cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    #[error("unsupported protocol version {0}; this build uses {VERSION}")]
    Version(u8),
    /// More than [`CANDIDATES_MAX`].
    #[error("{0} candidates exceed the limit of {CANDIDATES_MAX}")]
    TooMany(u32),
    /// The message is truncated or has trailing bytes.
    #[error("the message length does not match its candidate count")]
    Length,
    #[error("a value is not finite or a count is negative")]
    Value,
    #[error("cannot explain candidate {0}: index out of range")]
    Explain(u32),
}

impl From<TryGetError> for WireError {
    fn from(_: TryGetError) -> WireError {
        WireError::Length
    }
}

impl RankRequest {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(REQUEST_HEADER_LEN + SIGNALS_LEN * self.candidates.len());
        out.put_u8(VERSION);
        out.put_u32_le(self.now);
        out.put_u32_le(self.explain.unwrap_or(NO_EXPLAIN));
        out.put_u32_le(self.candidates.len() as u32);
        for candidate in &self.candidates {
            put_counts(&mut out, &candidate.given);
            put_counts(&mut out, &candidate.received);
            out.put_u32_le(candidate.posted);
            out.put_f32_le(candidate.author_posts);
            out.put_u32_le(candidate.author_followers);
            out.put_u32_le(candidate.likes);
            out.put_u32_le(candidate.comments);
            out.put_u32_le(candidate.shares);
        }
        out
    }

    /// Decodes the output of [`RankRequest::encode`].
    pub fn decode(mut buf: &[u8]) -> Result<RankRequest, WireError> {
        check_version(&mut buf)?;
        let now = buf.try_get_u32_le()?;
        let explain = Some(buf.try_get_u32_le()?).filter(|index| *index != NO_EXPLAIN);
        let n = get_candidate_count(&mut buf)?;
        if buf.len() != n * SIGNALS_LEN {
            return Err(WireError::Length);
        }
        if let Some(index) = explain.filter(|index| *index as usize >= n) {
            return Err(WireError::Explain(index));
        }
        let candidates = (0..n).map(|_| get_signals(&mut buf)).collect::<Result<_, _>>()?;
        Ok(RankRequest { now, candidates, explain })
    }
}

impl RankResponse {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1 + 8 + 4 + SCORE_LEN * self.scores.len() + REASONS_LEN);
        out.put_u8(VERSION);
        out.put_u64_le(self.model);
        out.put_u32_le(self.scores.len() as u32);
        for value in self.scores.iter().chain(self.reasons.iter().flatten()) {
            out.put_f32_le(*value);
        }
        out
    }

    /// Decodes the output of [`RankResponse::encode`].
    pub fn decode(mut buf: &[u8]) -> Result<RankResponse, WireError> {
        check_version(&mut buf)?;
        let model = buf.try_get_u64_le()?;
        let n = get_candidate_count(&mut buf)?;
        let explained = match buf.len().checked_sub(n * SCORE_LEN) {
            Some(0) => false,
            Some(REASONS_LEN) => true,
            _ => return Err(WireError::Length),
        };
        let scores = (0..n).map(|_| get_finite(&mut buf)).collect::<Result<_, _>>()?;
        let mut reasons = [0.0; Reason::ALL.len()];
        if explained {
            for points in &mut reasons {
                *points = get_finite(&mut buf)?;
            }
        }
        Ok(RankResponse { model, scores, reasons: explained.then_some(reasons) })
    }
}

fn check_version(buf: &mut &[u8]) -> Result<(), WireError> {
    match buf.try_get_u8()? {
        VERSION => Ok(()),
        other => Err(WireError::Version(other)),
    }
}

fn get_candidate_count(buf: &mut &[u8]) -> Result<usize, WireError> {
    match buf.try_get_u32_le()? {
        n if n as usize > CANDIDATES_MAX => Err(WireError::TooMany(n)),
        n => Ok(n as usize),
    }
}

fn get_signals(buf: &mut &[u8]) -> Result<CandidateSignals, WireError> {
    // Struct fields are evaluated in source order, which is the wire order.
    Ok(CandidateSignals {
        given: get_counts(buf)?,
        received: get_counts(buf)?,
        posted: buf.try_get_u32_le()?,
        author_posts: get_count(buf)?,
        author_followers: buf.try_get_u32_le()?,
        likes: buf.try_get_u32_le()?,
        comments: buf.try_get_u32_le()?,
        shares: buf.try_get_u32_le()?,
    })
}

fn get_counts(buf: &mut &[u8]) -> Result<DecayedCounts, WireError> {
    Ok(DecayedCounts {
        last: buf.try_get_u32_le()?,
        day: get_count(buf)?,
        week: get_count(buf)?,
        month: get_count(buf)?,
    })
}

fn put_counts(out: &mut Vec<u8>, counts: &DecayedCounts) {
    out.put_u32_le(counts.last);
    out.put_f32_le(counts.day);
    out.put_f32_le(counts.week);
    out.put_f32_le(counts.month);
}

fn get_count(buf: &mut &[u8]) -> Result<f32, WireError> {
    get_finite(buf).and_then(|value| if value >= 0.0 { Ok(value) } else { Err(WireError::Value) })
}

fn get_finite(buf: &mut &[u8]) -> Result<f32, WireError> {
    Some(buf.try_get_f32_le()?).filter(|value| value.is_finite()).ok_or(WireError::Value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_counts() -> impl Strategy<Value = DecayedCounts> {
        (any::<u32>(), [0.0..1e9f32, 0.0..1e9f32, 0.0..1e9f32])
            .prop_map(|(last, [day, week, month])| DecayedCounts { last, day, week, month })
    }

    fn any_signals() -> impl Strategy<Value = CandidateSignals> {
        (any_counts(), any_counts(), 0.0..1e9f32, any::<[u32; 5]>()).prop_map(
            |(given, received, author_posts, [posted, author_followers, likes, comments, shares])| {
                CandidateSignals {
                    given,
                    received,
                    posted,
                    author_posts,
                    author_followers,
                    likes,
                    comments,
                    shares,
                }
            },
        )
    }

    fn any_request() -> impl Strategy<Value = RankRequest> {
        (any::<u32>(), prop::collection::vec(any_signals(), 0..40), any::<Option<u32>>()).prop_map(
            |(now, candidates, explain)| {
                let n = candidates.len() as u32;
                RankRequest { now, explain: explain.and_then(|index| index.checked_rem(n)), candidates }
            },
        )
    }

    fn any_response() -> impl Strategy<Value = RankResponse> {
        let points = || -1e9..1e9f32;
        let reasons = prop::option::of([points(), points(), points(), points(), points()]);
        (any::<u64>(), prop::collection::vec(points(), 0..40), reasons)
            .prop_map(|(model, scores, reasons)| RankResponse { model, scores, reasons })
    }

    proptest! {
        #[test]
        fn request_round_trips(request in any_request()) {
            prop_assert_eq!(RankRequest::decode(&request.encode()), Ok(request));
        }

        #[test]
        fn response_round_trips(response in any_response()) {
            prop_assert_eq!(RankResponse::decode(&response.encode()), Ok(response));
        }

        #[test]
        fn decode_never_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = (RankRequest::decode(&bytes), RankResponse::decode(&bytes));
            if let Some(first) = bytes.first_mut() {
                *first = VERSION;
            }
            let _ = (RankRequest::decode(&bytes), RankResponse::decode(&bytes));
        }

        #[test]
        fn truncated_or_padded_request_is_rejected(request in any_request(), cut in any::<prop::sample::Index>()) {
            let mut bytes = request.encode();
            prop_assert!(RankRequest::decode(&bytes[..cut.index(bytes.len())]).is_err());
            bytes.push(0);
            prop_assert_eq!(RankRequest::decode(&bytes), Err(WireError::Length));
        }
    }

    fn single_candidate_request() -> Vec<u8> {
        RankRequest { now: 5, candidates: vec![CandidateSignals::default()], explain: None }.encode()
    }

    #[test]
    fn encoded_signals_match_declared_length() {
        assert_eq!(single_candidate_request().len(), REQUEST_HEADER_LEN + SIGNALS_LEN);
    }

    #[test]
    fn invalid_requests_return_specific_errors() {
        let corrupt = |at: usize, with: &[u8]| {
            let mut bytes = single_candidate_request();
            bytes[at..at + with.len()].copy_from_slice(with);
            RankRequest::decode(&bytes).unwrap_err()
        };
        assert_eq!(corrupt(0, &[2]), WireError::Version(2));
        assert_eq!(corrupt(5, &1u32.to_le_bytes()), WireError::Explain(1));
        assert_eq!(corrupt(9, &u32::MAX.to_le_bytes()), WireError::TooMany(u32::MAX));
        assert_eq!(corrupt(9, &2_000u32.to_le_bytes()), WireError::Length);
        for value in [f32::NAN, f32::INFINITY, -1.0] {
            assert_eq!(corrupt(REQUEST_HEADER_LEN + 4, &value.to_le_bytes()), WireError::Value);
        }
    }
}
