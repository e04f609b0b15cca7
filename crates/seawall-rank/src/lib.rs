//! The feed's ranking: features, a light and a heavy model, and their training.
//!
//! [`CandidateSignals`] holds the raw data of each candidate, [`Features`] turns it into numbers, a [`Model`]
//! scores them, and its trees (if it has any) reorder the best. All of these are pure functions that take the time
//! as an argument. [`train`] fits the models.
//!
//! It is a crate of its own so that debug builds can optimise training, which is CPU-bound, and not the whole feed.
//!
//! ## Training data versus serving
//!
//! The model learns from a log of timestamped user-to-user interactions. No public data set records home
//! feeds including the posts that were *not* opened, so training uses a proxy task:
//!
//! | | in training | in the feed |
//! |---|---|---|
//! | task | predict the user's next contact | predict the post they want to see first |
//! | candidate | a previous contact | a post by a followed user |
//! | age | since that contact last wrote to the user | since it was posted |
//! | author activity | interactions sent | posts |
//! | author followers | distinct senders to the contact | followers |
//! | likes, comments, shares | unknown | as counted |
//!
//! What transfers is how attention to other users behaves: how fast it fades, and how habit weighs against
//! recency. The log says nothing about the quality of a single post. For those features, and any others
//! without data, the weights of [`Model::built_in`] are kept.

mod decay;
mod features;
mod heavy;
mod model;
pub mod train;

pub use decay::DecayedCounts;
pub use features::{CandidateSignals, Feature, Features, Reason};
pub use model::{FORMAT, Model, ModelError, TEXT_MAX, TrainingInfo};
