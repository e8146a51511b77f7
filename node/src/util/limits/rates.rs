//! Limits how often clients may connect and send events: the section `[limits]`.
//!
//! This file does no I/O, and time is an argument.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

/// The section `[limits]`. Each value is a number per second. Without a value, there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RateLimits {
    /// New connections to this node.
    pub connection_rate: Option<NonZeroUsize>,
    /// New connections to this node from one address.
    pub address_rate: Option<NonZeroUsize>,
    /// Events from one socket.
    pub event_rate: Option<NonZeroUsize>,
}

/// After a pause, the allowance for this much time may be used at once.
const BURST: Duration = Duration::from_secs(1);

/// How often something may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// The average time between two connections or events.
    interval: Duration,
}

impl Rate {
    pub(crate) fn per_second(count: NonZeroUsize) -> Self {
        let count = u32::try_from(count.get()).unwrap_or(u32::MAX);
        Self { interval: Duration::from_secs(1) / count }
    }
}

/// How much of a [`Rate`] is used up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateUsage {
    /// When the full burst is available again.
    free_at: Option<Instant>,
    /// Allowance beyond the burst, in microseconds: see [`Self::allow_for`].
    kept_micros: u32,
}

impl RateUsage {
    /// Counts a connection or event. Returns false, and does not count it, if this would exceed
    /// the rate.
    pub(crate) fn admit(&mut self, rate: Rate, now: Instant) -> bool {
        if self.free_at.is_some_and(|free_at| free_at + BURST < now) {
            self.kept_micros = 0;
        }
        let free_at = self.free_at.map_or(now, |free_at| free_at.max(now)) + rate.interval;
        if free_at <= now + BURST {
            self.free_at = Some(free_at);
            return true;
        }
        let left = self.kept_micros.checked_sub(micros(rate.interval).max(1));
        self.kept_micros = left.unwrap_or(0);
        left.is_some()
    }

    /// Counts an event that exceeds the rate, and returns the time from which it does not. Returns
    /// `None`, and does not count it, if that is more than `max_wait` away.
    pub(crate) fn reserve(
        &mut self,
        rate: Rate,
        now: Instant,
        max_wait: Duration,
    ) -> Option<Instant> {
        let free_at = self.free_at.map_or(now, |free_at| free_at.max(now)) + rate.interval;
        let wait = free_at.saturating_duration_since(now + BURST);
        if wait > max_wait {
            return None;
        }
        self.free_at = Some(free_at);
        Some(now + wait)
    }

    /// Whether a time that [`reserve`](Self::reserve) has returned is still ahead.
    pub(crate) fn has_reservations(&self, now: Instant) -> bool {
        self.free_at.is_some_and(|free_at| free_at > now + BURST)
    }

    /// Adds the allowance of a time in which the node has not read the client: the events that it
    /// has sent meanwhile arrive all at once. The addition ends when the client has calmed down.
    pub(crate) fn allow_for(&mut self, pause: Duration, now: Instant) {
        self.kept_micros = self.kept_micros.saturating_add(micros(pause));
        self.free_at = self.free_at.max(Some(now));
    }

    fn is_free(&self, now: Instant) -> bool {
        self.free_at.is_none_or(|free_at| free_at <= now)
    }
}

fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

/// Which limit a new connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExceededRate {
    Node,
    Address,
}

/// How many addresses are remembered. Connections from further ones count only for the node.
const MAX_ADDRESSES: usize = 65_536;

/// Counts the new connections of a node, and those of each address.
#[derive(Debug)]
pub(crate) struct ConnectionRates {
    node: Option<Rate>,
    address: Option<Rate>,
    of_node: RateUsage,
    of_addresses: HashMap<IpAddr, RateUsage>,
    /// When the addresses without recent connections are removed next.
    next_cleanup: Option<Instant>,
}

impl ConnectionRates {
    /// Returns `None` if the settings limit no connections.
    pub(crate) fn new(limits: &RateLimits) -> Option<Self> {
        let node = limits.connection_rate.map(Rate::per_second);
        let address = limits.address_rate.map(Rate::per_second);
        (node.is_some() || address.is_some()).then(|| Self {
            node,
            address,
            of_node: RateUsage::default(),
            of_addresses: HashMap::new(),
            next_cleanup: None,
        })
    }

    /// Counts a new connection, or returns the limit that it would exceed. A connection that
    /// exceeds only the rate of the node still counts for its address.
    pub(crate) fn admit(&mut self, from: IpAddr, now: Instant) -> Result<(), ExceededRate> {
        if let Some(rate) = self.address
            && !self.admit_from(subscriber(from), rate, now)
        {
            return Err(ExceededRate::Address);
        }
        if let Some(rate) = self.node
            && !self.of_node.admit(rate, now)
        {
            return Err(ExceededRate::Node);
        }
        Ok(())
    }

    fn admit_from(&mut self, address: IpAddr, rate: Rate, now: Instant) -> bool {
        if self.next_cleanup.is_none_or(|at| at <= now) {
            self.next_cleanup = Some(now + BURST);
            self.of_addresses.retain(|_address, usage| !usage.is_free(now));
        }
        let has_room = self.of_addresses.len() < MAX_ADDRESSES;
        if !has_room && !self.of_addresses.contains_key(&address) {
            return true;
        }
        self.of_addresses.entry(address).or_default().admit(rate, now)
    }
}

/// The part of an address that belongs to one subscriber: an IPv4 address, or the first 64 bits of
/// an IPv6 address. A subscriber can choose the others freely.
fn subscriber(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(number: usize) -> Option<NonZeroUsize> {
        NonZeroUsize::new(number)
    }

    fn count_admitted(usage: &mut RateUsage, rate: Rate, now: Instant) -> usize {
        (0..1000).filter(|_| usage.admit(rate, now)).count()
    }

    #[test]
    fn burst_of_one_second_is_admitted_and_then_the_rate_applies() {
        let (start, mut usage) = (Instant::now(), RateUsage::default());
        let rate = Rate::per_second(number(10).unwrap());
        assert_eq!(count_admitted(&mut usage, rate, start), 10);
        assert_eq!(count_admitted(&mut usage, rate, start + Duration::from_millis(99)), 0);
        assert_eq!(count_admitted(&mut usage, rate, start + Duration::from_millis(300)), 3);
        assert_eq!(count_admitted(&mut usage, rate, start + Duration::from_secs(60)), 10);
    }

    #[test]
    fn reservations_follow_the_rate_up_to_the_longest_wait() {
        let start = Instant::now();
        let mut usage = RateUsage::default();
        let rate = Rate::per_second(number(2).unwrap());
        assert_eq!(count_admitted(&mut usage, rate, start), 2);
        assert!(!usage.has_reservations(start));
        let waits = [(); 4].map(|()| usage.reserve(rate, start, BURST).map(|due| due - start));
        assert_eq!(waits, [Some(BURST / 2), Some(BURST), None, None]);
        assert!(usage.has_reservations(start + BURST / 2));
        assert!(!usage.has_reservations(start + BURST));
        assert_eq!(count_admitted(&mut usage, rate, start + BURST), 0);
    }

    #[test]
    fn allowance_of_a_pause_is_added_for_a_short_time() {
        let (start, mut usage) = (Instant::now(), RateUsage::default());
        let (rate, pause) = (Rate::per_second(number(10).unwrap()), Duration::from_secs(12));
        usage.allow_for(pause, start);
        assert_eq!(count_admitted(&mut usage, rate, start), 10 + 120);
        usage.allow_for(pause, start + pause);
        assert_eq!(count_admitted(&mut usage, rate, start + pause * 2), 10);
    }

    #[test]
    fn each_address_has_its_own_limit_and_the_node_another() {
        let limits = RateLimits {
            connection_rate: number(5),
            address_rate: number(2),
            ..RateLimits::default()
        };
        let mut rates = ConnectionRates::new(&limits).unwrap();
        let now = Instant::now();
        let mut connect = |address: &str| rates.admit(address.parse().unwrap(), now);
        let [first, same, other] = ["2001:db8::1", "2001:db8::ffff:1", "2001:db8:0:1::1"];
        assert_eq!([connect(first), connect(same)], [Ok(()), Ok(())]);
        assert_eq!(connect(first), Err(ExceededRate::Address));
        assert_eq!([connect(other), connect("10.0.0.1")], [Ok(()), Ok(())]);
        assert_eq!(connect("::ffff:10.0.0.1"), Ok(()), "it is the same address in another form");
        assert_eq!(connect("10.0.0.1"), Err(ExceededRate::Address));
        assert_eq!(connect("10.0.0.2"), Err(ExceededRate::Node));
    }

    #[test]
    fn addresses_are_forgotten() {
        let limits = RateLimits { address_rate: number(1), ..RateLimits::default() };
        let mut rates = ConnectionRates::new(&limits).unwrap();
        let start = Instant::now();
        for bits in 0..2 * MAX_ADDRESSES as u32 {
            rates.admit(IpAddr::from(bits.to_be_bytes()), start).unwrap();
        }
        assert_eq!(rates.of_addresses.len(), MAX_ADDRESSES);
        rates.admit([10, 0, 0, 1].into(), start + BURST).unwrap();
        assert_eq!(rates.of_addresses.len(), 1);
    }

    #[test]
    fn nothing_is_limited_by_default() {
        assert!(ConnectionRates::new(&RateLimits::default()).is_none());
    }
}
