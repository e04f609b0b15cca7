//! The result of one evaluation.

/// How many instances a group should have, and why.
///
/// The three condition fields hold Kubernetes' reasons. For what Kubernetes lacks there are `CoolingDown`,
/// `ScaleOutPending`, `Degraded`, `MissingMetrics` and `AdviceOnly`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// The count that was observed.
    pub current: u32,
    /// The count to set. Equal to `current` if nothing should change.
    pub desired: u32,
    /// What the metrics call for, before stabilization, limits and guards. `None` if they do not say.
    pub recommended: Option<u32>,
    /// Why, in plain words and with the numbers.
    pub reason: String,
    /// `ReadyForNewScale`, or what delays a change: `ScaleUpStabilized`, `ScaleDownStabilized`,
    /// `CoolingDown`, `ScaleOutPending`, `Degraded` or `MissingMetrics`.
    pub able_to_scale: &'static str,
    /// `ValidMetricFound`, or why nothing was computed: `FailedGetResourceMetric`, `FailedGetPodsMetric`,
    /// `FailedGetExternalMetric`, `ScalingDisabled` or `AdviceOnly`.
    pub scaling_active: &'static str,
    /// `DesiredWithinRange`, or the limit that applies: `ScaleUpLimit`, `ScaleDownLimit`, `TooManyReplicas`
    /// or `TooFewReplicas`.
    pub scaling_limited: &'static str,
    /// The advice whose conditions hold now.
    pub advice: Vec<Advice>,
}

/// An [`AdviceRule`](super::AdviceRule) whose condition holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Advice {
    /// The rule's identifier, such as `split-shard`.
    pub action: String,
    /// What to do.
    pub text: String,
    /// The condition, with the current values.
    pub reason: String,
}

const READY: &str = "ReadyForNewScale";
const VALID: &str = "ValidMetricFound";
const WITHIN_RANGE: &str = "DesiredWithinRange";

impl Decision {
    pub(super) fn new(current: u32, recommended: Option<u32>, reason: String) -> Decision {
        Decision {
            current,
            desired: recommended.unwrap_or(current),
            recommended,
            reason,
            able_to_scale: READY,
            scaling_active: VALID,
            scaling_limited: WITHIN_RANGE,
            advice: Vec::new(),
        }
    }

    /// No change, because nothing could be computed.
    pub(super) fn inactive(current: u32, code: &'static str, reason: String) -> Decision {
        Decision { scaling_active: code, ..Decision::new(current, None, reason) }
    }

    pub(super) fn delay(&mut self, desired: u32, code: &'static str, why: &str) {
        (self.desired, self.able_to_scale) = (desired, code);
        self.reason += &format!("; {why}");
    }

    pub(super) fn limit(&mut self, desired: u32, code: &'static str, why: &str) {
        (self.desired, self.scaling_limited) = (desired, code);
        self.reason += &format!("; {why}");
    }

    /// Whether the count should change.
    #[must_use]
    pub fn is_change(&self) -> bool {
        self.desired != self.current
    }

    /// The most telling of the three reasons, for a metric label or a table.
    #[must_use]
    pub fn code(&self) -> &'static str {
        let unusual = [(self.scaling_active, VALID), (self.able_to_scale, READY)];
        unusual.into_iter().find(|(code, usual)| code != usual).map_or(self.scaling_limited, |(code, _)| code)
    }

    /// The conditions as Kubernetes reports them: type, status and reason.
    #[must_use]
    pub fn conditions(&self) -> [(&'static str, bool, &'static str); 3] {
        [
            ("AbleToScale", true, self.able_to_scale),
            ("ScalingActive", self.scaling_active == VALID, self.scaling_active),
            ("ScalingLimited", self.scaling_limited != WITHIN_RANGE, self.scaling_limited),
        ]
    }
}
