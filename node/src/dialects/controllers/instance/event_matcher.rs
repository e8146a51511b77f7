//! Finds the subscriptions of a controller that match an event.

use std::collections::HashMap;

use regex::RegexSet;
use smallvec::SmallVec;

use crate::dialects::controllers::controller::{Matcher, Subscription};

/// Finds subscriptions by the name of an event. A search takes time linear in the length of the
/// name, whatever the patterns are.
#[derive(Debug)]
pub(in crate::dialects::controllers) struct EventMatcher {
    names: HashMap<String, Vec<usize>>,
    patterns: RegexSet,
    /// For each pattern, the index of its subscription.
    owners: Vec<usize>,
    /// For each pattern, whether it matches every event.
    is_universal: Vec<bool>,
}

/// Returns names that have nothing in common except a letter or a digit. A pattern that matches
/// all of them, such as `.+`, counts as one that matches every event.
///
/// A pattern may exclude names by a character at their start, at their end or anywhere, or by
/// their length. So each printable character occurs in each of these places, and there is a long
/// name.
fn unrelated_names() -> impl Iterator<Item = String> {
    let printable = ' '..='~';
    let long = printable.clone().collect::<String>().repeat(10);
    let ends = printable.flat_map(|character| [format!("{character}a"), format!("a{character}")]);
    ["a".to_owned(), "7".to_owned(), "Ü".to_owned(), long].into_iter().chain(ends)
}

/// A subscription that matches an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) subscription: usize,
    /// True if only a pattern of the subscription matched; false if it names the event.
    pub(super) is_by_pattern: bool,
    /// True if only a pattern for every event matched. The subscription then observes the event,
    /// and does not count as its handler.
    pub(super) is_observer: bool,
}

/// Most events have one match, which needs no allocation.
pub(super) type Matches = SmallVec<Match, 2>;

impl EventMatcher {
    pub(in crate::dialects::controllers) fn new<C>(
        subscriptions: &[Subscription<C>],
    ) -> Result<Self, regex::Error> {
        let mut names: HashMap<String, Vec<usize>> = HashMap::new();
        let (mut patterns, mut owners) = (Vec::new(), Vec::new());
        for (position, subscription) in subscriptions.iter().enumerate() {
            for event in &subscription.events {
                match event {
                    Matcher::Name(name) => {
                        let named = names.entry(name.to_string()).or_default();
                        if named.last() != Some(&position) {
                            named.push(position);
                        }
                    }
                    Matcher::Pattern(pattern) => {
                        patterns.push(pattern.as_ref());
                        owners.push(position);
                    }
                }
            }
        }
        let patterns = RegexSet::new(patterns)?;
        let matches: Vec<_> = unrelated_names().map(|name| patterns.matches(&name)).collect();
        let is_universal = |pattern| matches.iter().all(|matches| matches.matched(pattern));
        let is_universal = (0..owners.len()).map(is_universal).collect();
        Ok(Self { names, patterns, owners, is_universal })
    }

    /// Returns each matching subscription once. Subscriptions that match by pattern come first, as
    /// in LoopBack. Both groups have the order of the methods.
    pub(super) fn find(&self, event: &str) -> Matches {
        let named = self.names.get(event).map_or(&[][..], Vec::as_slice);
        let mut found = Matches::new();
        if !self.patterns.is_empty() {
            for pattern in self.patterns.matches(event) {
                let subscription = self.owners[pattern];
                let is_observer = self.is_universal[pattern];
                match found.last_mut() {
                    Some(last) if last.subscription == subscription => {
                        last.is_observer &= is_observer;
                    }
                    _ if named.contains(&subscription) => {}
                    _ => found.push(Match { subscription, is_by_pattern: true, is_observer }),
                }
            }
        }
        let by_name =
            |&subscription| Match { subscription, is_by_pattern: false, is_observer: false };
        found.extend(named.iter().map(by_name));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialects::controllers::Method;

    fn index(subscriptions: &[&[Matcher]]) -> EventMatcher {
        let method: Method<()> = Method { name: "", invoke: |_, _| unreachable!() };
        let subscriptions: Vec<_> = subscriptions
            .iter()
            .map(|events| Subscription { events: events.to_vec(), method })
            .collect();
        EventMatcher::new(&subscriptions).unwrap()
    }

    fn found(index: &EventMatcher, event: &str) -> Vec<(usize, bool)> {
        index.find(event).iter().map(|found| (found.subscription, found.is_by_pattern)).collect()
    }

    #[test]
    fn all_matching_subscriptions_are_found_patterns_first() {
        let index = index(&[
            &["a".into(), "b".into()],
            &[Matcher::pattern("^.$")],
            &["a".into()],
            &[Matcher::pattern("a"), Matcher::pattern("b")],
        ]);
        assert_eq!(found(&index, "a"), [(1, true), (3, true), (0, false), (2, false)]);
        assert_eq!(found(&index, "b"), [(1, true), (3, true), (0, false)]);
        assert_eq!(found(&index, "ab"), [(3, true)]);
        assert_eq!(found(&index, ""), []);
    }

    #[test]
    fn subscription_by_name_and_pattern_is_found_once_by_name() {
        let index = index(&[&["tick".into(), "tick".into(), Matcher::pattern("^t")]]);
        assert_eq!(found(&index, "tick"), [(0, false)]);
        assert_eq!(found(&index, "tock"), [(0, true)]);
    }

    #[test]
    fn subscription_to_every_event_only_observes() {
        let index = index(&[
            &[Matcher::pattern(".+")],
            &[Matcher::pattern("^news:")],
            &[Matcher::pattern(""), Matcher::pattern("sport$")],
            &["tick".into(), Matcher::pattern(r"\w")],
        ]);
        let observers = |event| -> Vec<bool> {
            index.find(event).iter().map(|found| found.is_observer).collect()
        };
        assert_eq!(observers("news:sport"), [true, false, false, true]);
        assert_eq!(observers("unknown"), [true, true, true]);
        assert_eq!(observers("tick"), [true, true, false]);
    }

    #[test]
    fn subscription_that_excludes_a_few_events_handles_the_others() {
        for pattern in [
            "^[^_]",
            "^[^./]+$",
            "^[^#]*$",
            "[^!]$",
            "^[^x]",
            "^.{1,64}$",
            "^.{2,}$",
            "^[[:ascii:]]+$",
            "^[a-z]",
            r"\D",
        ] {
            let index = index(&[&[Matcher::pattern(pattern)]]);
            let found = index.find("tick");
            assert!(!found.is_empty() && !found[0].is_observer, "{pattern}");
        }
        for pattern in ["", ".*", "^.+$", "^", "(?s).", r"[\s\S]", "^(.*)$", r"^[^\n]+$"] {
            let index = index(&[&[Matcher::pattern(pattern)]]);
            assert!(index.find("tick")[0].is_observer, "{pattern}");
        }
    }

    #[test]
    fn invalid_pattern_is_refused() {
        let method: Method<()> = Method { name: "", invoke: |_, _| unreachable!() };
        let subscription = Subscription { events: vec![Matcher::pattern("(?=a)")], method };
        assert!(EventMatcher::new(&[subscription]).is_err());
    }

    #[test]
    fn hostile_names_cost_time_linear_in_their_length() {
        // A backtracking engine needs 2^40 steps for this.
        let index = index(&[&[Matcher::pattern("^(a+)+$")]]);
        assert_eq!(found(&index, &format!("{}b", "a".repeat(100_000))), []);
    }
}
