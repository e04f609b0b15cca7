//! Describes a retry policy in plain sentences.

use super::policy::{Class, Jitter, Policy};
use crate::duration::format;

impl Policy {
    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let attempts = self.amplification();
        if attempts == 1 {
            return vec!["A call is attempted once and never retried.".to_owned()];
        }
        let delays: Vec<String> = (1..attempts).map(|attempt| format(self.backoff.delay(attempt))).collect();
        let mut sentences = vec![format!("A call is attempted at most {attempts} times in total.")];
        if (1..attempts).all(|attempt| self.backoff.delay(attempt).is_zero()) {
            sentences.push("Retries start immediately.".to_owned());
        } else {
            sentences.push(format!("The delays between attempts are {}.", list(&delays, "and")));
            sentences.push(self.jitter.explain());
        }
        let on: Vec<String> = self.on.iter().map(|class| class.explain().to_owned()).collect();
        sentences.push(format!("It is retried when the callee {}.", list(&on, "or")));
        if self.on.contains(&Class::Overloaded) {
            sentences.push(
                "After an overload response, the retry goes only to another callee, at double cost."
                    .to_owned(),
            );
        }
        sentences.push(if self.idempotent_only {
            "Only idempotent calls are retried.".to_owned()
        } else {
            "Non-idempotent calls are retried too.".to_owned()
        });
        sentences.push(format!("No attempt starts later than {} after the first.", format(self.within)));
        if self.timeout_growth > 1.0 {
            sentences
                .push(format!("Each attempt's timeout is {} times the previous one.", self.timeout_growth));
        }
        let nested = if self.below_a_retry {
            "it still retries, so retries multiply across layers."
        } else {
            "it does not retry."
        };
        sentences.push(format!("While it serves a request that is itself a retry, {nested}"));
        sentences
    }
}

impl Jitter {
    fn explain(self) -> String {
        let percent = |ratio: f64| (ratio.clamp(0.0, 1.0) * 10_000.0).round() / 100.0;
        match self {
            Jitter::Full => {
                "Each delay is randomized between zero and its full length, to spread out retries.".to_owned()
            }
            Jitter::None => "There is no jitter, so clients that fail together retry together.".to_owned(),
            Jitter::Symmetric { ratio } => format!("Each is up to {} % longer or shorter.", percent(ratio)),
            Jitter::Additive { ratio } => format!("Each is up to {} % longer.", percent(ratio)),
        }
    }
}

impl Class {
    fn explain(self) -> &'static str {
        match self {
            Class::Failed => "returns a server error",
            Class::Timeout => "times out",
            Class::Unreachable => "cannot be reached",
            Class::Overloaded => "reports overload",
        }
    }
}

/// "a", "a or b", "a, b or c".
fn list(words: &[String], conjunction: &str) -> String {
    match words {
        [] => "nothing".to_owned(),
        [word] => word.clone(),
        [words @ .., last] => format!("{} {conjunction} {last}", words.join(", ")),
    }
}
