//! Applies the changes for the buckets of placement keys.

use crate::state::State;
use crate::state::change::ChangeContext;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::outcome::Outcome;
use crate::state::workers::Moment;

impl State {
    pub(super) fn place_bucket(&mut self, context: ChangeContext, bucket: u16) -> Outcome {
        let records_uses = self.feature_level >= FeatureLevel::SIXTH;
        // A mere use begins no epoch. Otherwise the epochs of a busy cluster would run ahead of
        // the time, and those of a cluster that replaces it would be lower.
        if !(records_uses && self.workers.is_served(&self.nodes, bucket)) {
            let now = self.moment(context);
            self.workers.place(&self.nodes, bucket, now);
        }
        self.workers.record_tenure(self.feature_level);
        if records_uses {
            self.workers.buckets.add_user(bucket, context.owner, |user| self.nodes.is_alive(user));
        }
        Outcome::Applied
    }

    pub(super) fn release_buckets(
        &mut self,
        context: ChangeContext,
        buckets: &[u16],
        frees_unused: bool,
    ) -> Outcome {
        for bucket in buckets {
            self.workers.buckets.remove_user(*bucket, context.owner, context.stamp_ms);
        }
        self.workers.buckets.remove_ended_users(|user| self.nodes.is_alive(user), context.stamp_ms);
        if frees_unused {
            self.workers.buckets.free_unused(context.stamp_ms);
        }
        Outcome::Applied
    }

    /// Begins the next epoch of the workers.
    pub(super) fn moment(&mut self, context: ChangeContext) -> Moment {
        if self.feature_level >= FeatureLevel::FOURTH {
            self.workers.epoch = context.stamp_ms.max(self.workers.epoch + 1);
        }
        Moment { stamp_ms: context.stamp_ms, level: self.feature_level, epoch: self.workers.epoch }
    }
}
