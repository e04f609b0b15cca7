//! A session's view: its guilds, and the channels hidden from it in each.
//!
//! ## Why a sorted slice
//!
//! There are many sessions, most are idle, and views rarely change. A view is one shared, immutable
//! allocation with 24 bytes per guild, looked up by binary search. A checkpoint keeps its view for the cost
//! of a pointer.

use std::sync::Arc;

use crate::id::Id;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View(Option<Arc<[GuildView]>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct GuildView {
    guild: Id,
    /// Sorted. `None` if nothing is hidden, because an empty slice would still allocate.
    hidden: Option<Arc<[Id]>>,
}

impl View {
    /// Creates a view from guilds and their hidden channels. For a duplicate id the last one wins.
    pub fn new(guilds: impl IntoIterator<Item = (Id, Arc<[Id]>)>) -> View {
        let mut all: Vec<GuildView> = Vec::new();
        for (guild, hidden) in guilds {
            upsert(&mut all, GuildView { guild, hidden: normalize(hidden) });
        }
        View::from_sorted(all)
    }

    fn from_sorted(all: Vec<GuildView>) -> View {
        View(if all.is_empty() { None } else { Some(all.into()) })
    }

    fn as_slice(&self) -> &[GuildView] {
        self.0.as_deref().unwrap_or_default()
    }

    fn get(&self, guild: Id) -> Option<&GuildView> {
        let guilds = self.as_slice();
        guilds.binary_search_by_key(&guild, |s| s.guild).ok().and_then(|at| guilds.get(at))
    }

    #[must_use]
    pub fn contains(&self, guild: Id) -> bool {
        self.get(guild).is_some()
    }

    /// Whether a channel is visible. An unknown channel is: a view entry always precedes the creation of a
    /// hidden channel.
    #[must_use]
    pub fn can_view(&self, guild: Id, channel: Id) -> bool {
        let Some(guild_view) = self.get(guild) else { return false };
        guild_view.hidden.as_ref().is_none_or(|hidden| hidden.binary_search(&channel).is_err())
    }

    /// Iterates over the guilds in id order, each with its hidden channels.
    pub fn guilds(&self) -> impl ExactSizeIterator<Item = (Id, &[Id])> {
        self.as_slice().iter().map(|s| (s.guild, s.hidden.as_deref().unwrap_or_default()))
    }

    /// Returns a copy with this guild's hidden channels replaced, or without the guild if `hidden` is `None`.
    #[must_use]
    pub fn with(&self, guild: Id, hidden: Option<&Arc<[Id]>>) -> View {
        let mut all = self.as_slice().to_vec();
        match hidden {
            Some(hidden) => upsert(&mut all, GuildView { guild, hidden: normalize(hidden.clone()) }),
            None => all.retain(|s| s.guild != guild),
        }
        View::from_sorted(all)
    }
}

fn upsert(all: &mut Vec<GuildView>, guild_view: GuildView) {
    match all.binary_search_by_key(&guild_view.guild, |s| s.guild) {
        Ok(at) => all[at] = guild_view,
        Err(at) => all.insert(at, guild_view),
    }
}

/// Sorts the channels if the caller did not, because lookups use binary search.
fn normalize(hidden: Arc<[Id]>) -> Option<Arc<[Id]>> {
    if hidden.is_empty() {
        return None;
    }
    if hidden.is_sorted() {
        return Some(hidden);
    }
    let mut sorted = hidden.to_vec();
    sorted.sort_unstable();
    Some(sorted.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(ids: &[u64]) -> Arc<[Id]> {
        ids.iter().copied().map(Id).collect()
    }

    #[test]
    fn only_unhidden_channels_of_own_guilds_are_visible() {
        let view = View::new([(Id(5), hidden(&[9, 7])), (Id(1), hidden(&[]))]);
        assert!(view.can_view(Id(1), Id(7)) && view.can_view(Id(5), Id(8)));
        assert!(!view.can_view(Id(5), Id(7)) && !view.can_view(Id(5), Id(9)));
        assert!(!view.can_view(Id(2), Id(8)) && !view.contains(Id(2)));
    }

    #[test]
    fn with_leaves_the_original_view_unchanged() {
        let old = View::new([(Id(1), hidden(&[]))]);
        let new = old.with(Id(1), Some(&hidden(&[4]))).with(Id(3), Some(&hidden(&[])));
        assert!(old.can_view(Id(1), Id(4)) && !old.contains(Id(3)));
        assert!(!new.can_view(Id(1), Id(4)) && new.contains(Id(3)));
        assert_eq!(new.with(Id(3), None).with(Id(1), None), View::default());
    }

    #[test]
    fn view_types_stay_small() {
        assert_eq!(size_of::<View>(), 16);
        assert_eq!(size_of::<GuildView>(), 24);
    }
}
