//! Notices that logins which used to succeed are refused, and that `connection` handlers fail.
//!
//! At night, one bot or one tab with an old token causes all logins. So this counts clients, not
//! attempts. The strangers at one address are one client. Each set of credentials that the node has
//! admitted before is a client of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::recent_share::{RecentShare, Share, is_excessive};
use super::sender::{EndedSockets, Sender, count_distinct};
use super::visitor::Visitor;

/// An alarm needs this many clients that the node has admitted before, or that many of any kind.
const MIN_KNOWN_CLIENTS: u64 = 3;
const MIN_CLIENTS: u64 = 5;

/// Each admitted login makes up for this many refused clients. So an alarm needs 90 % refusals.
const REFUSALS_PER_ADMISSION: usize = 9;

/// The refusals must last this long, because busy nodes see short runs of them by chance.
const MIN_DURATION: Duration = Duration::from_secs(10);

/// How long a client counts after its last attempt. Official clients do not repeat a refused login.
const MEMORY: Duration = Duration::from_secs(300);

/// A client that has lost its connection tries again within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(15);

/// Logins "used to succeed" after this many admissions in a row, and for that many further ones.
const HEALTHY_RUN: u64 = 3;
const HEALTHY_FOR: u64 = 20;

const MAX_CLIENTS: usize = 64;
const MAX_KNOWN: usize = 1 << 14;

#[derive(Default)]
pub(super) struct Logins {
    admitted: Admitted,
    /// The admissions in a row that have followed at most one refused client.
    run: u64,
    /// The admissions until the last healthy run is forgotten.
    healthy_for: u64,
    refused: AffectedClients,
    refused_since: Option<Instant>,
    /// The clients whose login has thrown an error.
    failed: AffectedClients,
    /// When a handler has last failed for a client that was admitted.
    handler_failed_at: Option<Instant>,
    /// The runs of `connection` handlers since the last collection, and their failures.
    new_runs: u64,
    new_failures: u64,
    failure_share: RecentShare,
    pub(super) total_failures: u64,
}

impl Logins {
    pub(super) fn handle_admission(&mut self, sender: Sender, visitor: Visitor) {
        self.new_runs += 1;
        self.admitted.add(sender, visitor);
        self.run = if self.refused.0.len() > 1 { 0 } else { self.run + 1 };
        self.healthy_for =
            if self.run >= HEALTHY_RUN { HEALTHY_FOR } else { self.healthy_for.saturating_sub(1) };
        for _ in 0..REFUSALS_PER_ADMISSION {
            self.refused.0.pop_first();
        }
        if !self.refused.are_many() {
            self.refused_since = None;
        }
    }

    /// A recovery can skip the login, so it says nothing about logins.
    pub(super) fn handle_recovery(&mut self) {
        self.new_runs += 1;
    }

    pub(super) fn handle_refusal(&mut self, visitor: Visitor, now: Instant) {
        self.refused.add(visitor, &self.admitted, now);
    }

    pub(super) fn has_admitted_browser_of(&self, visitor: Visitor) -> bool {
        self.admitted.has(visitor.browser)
    }

    /// `login` is the client if the handler decides about its login, as Python's `connect` does.
    /// An old token can make such a handler throw.
    pub(super) fn handle_failure(&mut self, login: Option<Visitor>, now: Instant) {
        self.total_failures += 1;
        self.new_failures += 1;
        match login {
            Some(visitor) => {
                self.new_runs += 1;
                self.failed.add(visitor, &self.admitted, now);
            }
            None => self.handler_failed_at = Some(now),
        }
    }

    pub(super) fn note_sockets(&mut self, count: u64, now: Instant) {
        self.admitted.sockets.update(count, now);
    }

    pub(super) fn collect(&mut self, ended: &EndedSockets, now: Instant) {
        self.failure_share.add(self.new_failures, self.new_runs, now);
        self.new_failures = 0;
        self.new_runs = 0;
        for clients in [&mut self.refused, &mut self.failed] {
            clients.0.retain(|_, client| now - client.seen_at < MEMORY);
        }
        for twins in &mut self.admitted.twins {
            twins.open.retain(|sender| !ended.contains(&sender.socket));
            let count = count_distinct(twins.open.iter().map(|sender| sender.connection));
            twins.population.update(count, now);
        }
        let is_refusing = self.healthy_for > 0 && self.refused.are_many();
        self.refused_since = self.refused_since.or(Some(now)).filter(|_| is_refusing);
    }

    /// The number of refused clients, if logins used to succeed and nearly all are refused now.
    pub(super) fn locked_out(&self, now: Instant) -> Option<u64> {
        self.refused_since.filter(|since| now - *since >= MIN_DURATION)?;
        Some(self.refused.count(|_| true))
    }

    /// The number of recent failures of `connection` handlers, if they are too many.
    pub(super) fn failures(&self, now: Instant) -> Option<u64> {
        self.failure_share(now)
            .filter(|it| is_excessive(it.affected, it.total))
            .map(|it| it.affected)
    }

    /// The same failures, even if they are too few for a finding.
    pub(super) fn failure_share(&self, now: Instant) -> Option<Share> {
        let has_failed_after_login = self.handler_failed_at.is_some_and(|at| now - at < MEMORY);
        self.failure_share.share(now).filter(|_| has_failed_after_login || self.failed.are_many())
    }
}

/// What the node remembers of the clients that it has admitted.
#[derive(Default)]
struct Admitted {
    /// A direct-mapped cache of the visitors' hashes.
    hashes: Vec<u32>,
    /// For equal handshakes, and for equal logins.
    twins: [Twins; 2],
    sockets: Population,
}

impl Admitted {
    fn add(&mut self, sender: Sender, visitor: Visitor) {
        self.hashes.resize(MAX_KNOWN, 0);
        for hash in [visitor.browser, visitor.handshake, visitor.login] {
            self.hashes[hash as usize % MAX_KNOWN] = (hash >> 32) as u32;
        }
        self.twins[0].add(sender, visitor.handshake);
        self.twins[1].add(sender, visitor.login);
    }

    fn has(&self, hash: u64) -> bool {
        self.hashes.get(hash as usize % MAX_KNOWN) == Some(&((hash >> 32) as u32))
    }

    /// How many connections with these credentials have ended without a replacement.
    fn lost_twins(&self, hash: u64) -> u64 {
        let twins = self.twins.iter().rfind(|twins| twins.hash == hash);
        twins.map_or(0, |twins| twins.population.lost())
    }
}

/// Clients that look alike, as devices with one key behind a proxy do. Only their simultaneous
/// connections show that they are several.
#[derive(Default)]
struct Twins {
    hash: u64,
    open: Vec<Sender>,
    population: Population,
}

impl Twins {
    fn add(&mut self, sender: Sender, hash: u64) {
        if hash != self.hash && self.population.peak.max(self.open.len() as u64) < MIN_KNOWN_CLIENTS
        {
            self.hash = hash;
            self.open.clear();
            self.population = Population::default();
        }
        if hash == self.hash && self.open.len() < MAX_CLIENTS {
            self.open.push(sender);
        }
    }
}

/// A number of clients, and its recent peak.
#[derive(Default)]
struct Population {
    present: u64,
    peak: u64,
    peak_at: Option<Instant>,
}

impl Population {
    fn update(&mut self, present: u64, now: Instant) {
        self.present = present;
        let is_old = self.peak_at.is_none_or(|at| now - at >= RECONNECT_TIME);
        if present >= self.peak || is_old {
            self.peak = present;
            self.peak_at = Some(now);
        }
    }

    fn lost(&self) -> u64 {
        self.peak - self.present
    }
}

/// By a hash of their credentials or of their address.
#[derive(Default)]
struct AffectedClients(BTreeMap<u64, AffectedClient>);

struct AffectedClient {
    seen_at: Instant,
    is_known: bool,
    /// More than 1 only for [`Twins`].
    count: u64,
}

impl AffectedClients {
    fn add(&mut self, visitor: Visitor, admitted: &Admitted, now: Instant) {
        // Behind a proxy, users with fresh tokens look like one bot that guesses. But the node
        // loses a socket for each user.
        let is_lost_user = visitor.may_be_proxy
            && admitted.has(visitor.browser)
            && self.count(|client| client.is_known) < admitted.sockets.lost();
        let is_known = admitted.has(visitor.login) || is_lost_user;
        let has_own_entry = is_known || self.0.contains_key(&visitor.login);
        let key = if has_own_entry { visitor.login } else { visitor.address };
        if let Some(client) = self.0.get_mut(&key) {
            client.seen_at = now;
            client.count += u64::from(client.count < admitted.lost_twins(key));
        } else if self.0.len() < MAX_CLIENTS {
            self.0.insert(key, AffectedClient { seen_at: now, is_known, count: 1 });
        }
    }

    fn count(&self, is_wanted: impl Fn(&AffectedClient) -> bool) -> u64 {
        self.0.values().filter(|client| is_wanted(client)).map(|client| client.count).sum()
    }

    fn are_many(&self) -> bool {
        self.count(|client| client.is_known) >= MIN_KNOWN_CLIENTS
            || self.count(|_| true) >= MIN_CLIENTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Site {
        logins: Logins,
        now: Instant,
    }

    fn visitor(address: [u8; 4], token: &str, attempt: u64) -> Visitor {
        let auth = format!(r#"{{"pid":"{attempt}","token":"{token}"}}"#);
        Visitor::new(address.into(), &format!("EIO=4&t={attempt}"), |_| None).with_auth(Some(&auth))
    }

    fn user(number: u64) -> Visitor {
        visitor([203, 0, 113, number as u8], "valid", number)
    }

    fn behind_proxy(number: u64) -> Visitor {
        visitor([10, 0, 0, 1], &number.to_string(), number)
    }

    fn twin(number: u64) -> Visitor {
        visitor([10, 0, 0, 1], "key", number)
    }

    impl Site {
        fn with_users(user: fn(u64) -> Visitor) -> Self {
            let mut site = Self { logins: Logins::default(), now: Instant::now() };
            (0..10).for_each(|number| site.admit(number, user(number)));
            site.logins.note_sockets(10, site.now);
            site.logins.collect(&EndedSockets::default(), site.now);
            site
        }

        fn admit(&mut self, socket: u64, visitor: Visitor) {
            self.logins.handle_admission(
                Sender { socket, connection: socket as u32, address: None },
                visitor,
            );
        }

        fn all_leave(mut self) -> Self {
            self.logins.note_sockets(0, self.now);
            self.logins.collect(&(0..10).collect(), self.now);
            self
        }

        /// Runs `step` in each second. Returns whether there was an alarm.
        fn play(&mut self, seconds: u64, step: impl Fn(&mut Self, u64)) -> bool {
            let mut has_alarm = false;
            for second in 0..seconds {
                step(self, second);
                self.now += Duration::from_secs(1);
                self.logins.collect(&EndedSockets::default(), self.now);
                has_alarm |= self.logins.locked_out(self.now).is_some();
                has_alarm |= self.logins.failures(self.now).is_some();
            }
            has_alarm
        }

        fn refuses(&mut self, seconds: u64, client: impl Fn(u64) -> Visitor) -> bool {
            self.play(seconds, |site, second| site.logins.handle_refusal(client(second), site.now))
        }
    }

    #[test]
    fn users_that_are_locked_out_raise_an_alarm_until_logins_succeed() {
        for client in [user, behind_proxy, twin] {
            for first in [0, 100] {
                let mut site = Site::with_users(client).all_leave();
                assert!(site.refuses(20, |second| client(first + second)));
                (0..3).for_each(|number| site.admit(number, client(number)));
                assert!(!site.play(20, |_, _| {}));
            }
        }
    }

    #[test]
    fn bot_or_tab_with_an_old_token_raises_no_alarm() {
        let guessing_bot = |attempt: u64| visitor([198, 51, 100, 1], &attempt.to_string(), attempt);
        assert!(!Site::with_users(user).all_leave().refuses(3600, guessing_bot));
        assert!(!Site::with_users(user).all_leave().refuses(3600, |_| user(1)));
        assert!(!Site::with_users(behind_proxy).all_leave().refuses(3600, |_| behind_proxy(1)));
        assert!(!Site::with_users(behind_proxy).refuses(3600, |it| behind_proxy(100 + it)));
        assert!(!Site::with_users(twin).refuses(3600, twin));
    }

    #[test]
    fn users_that_have_left_earlier_do_not_make_a_bot_look_like_many() {
        let mut site = Site::with_users(behind_proxy);
        site.play(20, |site, _| site.logins.note_sockets(4, site.now));
        assert!(!site.refuses(60, |attempt| behind_proxy(100 + attempt)));

        let mut site = Site::with_users(behind_proxy);
        assert!(!site.play(600, |site, second| {
            site.logins.note_sockets(10 - second / 60, site.now);
            site.logins.handle_refusal(behind_proxy(100 + second), site.now);
        }));
    }

    #[test]
    fn login_that_fails_after_its_admission_counts_by_address() {
        let fails = |client: fn(u64) -> Visitor| {
            Site::with_users(client).play(60, |site, second| {
                site.admit(second, client(second));
                site.logins.handle_failure(Some(client(second).into_stranger()), site.now);
            })
        };
        assert!(!fails(behind_proxy));
        assert!(fails(user));
    }

    #[test]
    fn refusals_raise_no_alarm_beside_admissions_or_if_they_are_usual() {
        let mixed = |period: u64| {
            move |site: &mut Site, second: u64| match second % period {
                0 => site.admit(second, user(second)),
                _ => site.logins.handle_refusal(user(second), site.now),
            }
        };
        assert!(!Site::with_users(user).play(600, mixed(4)));
        assert!(!Site { logins: Logins::default(), now: Instant::now() }.play(600, mixed(30)));
    }

    #[test]
    fn login_that_throws_needs_several_clients_and_a_later_handler_does_not() {
        let fails = |login: fn(u64) -> Option<Visitor>| {
            let step =
                |site: &mut Site, second| site.logins.handle_failure(login(second), site.now);
            Site::with_users(user).play(60, step)
        };
        assert!(!fails(|_| Some(user(1))));
        assert!(fails(|second| Some(user(second))));
        assert!(fails(|_| None));
    }
}
