"""Each alert of deploy/alerts.yml, with `promtool test rules`: exactly which alerts fire for a fault, and for which cluster."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RULES = ROOT / "deploy/alerts.yml"
RUNBOOK = ROOT / "docs/operations/runbook.md"

sys.path.append(str(ROOT / "cluster-tests/released"))
from history import LAST_RELEASE, RELEASES, lacks_sources  # noqa: E402

CHAT = {"job": "flotilla", "namespace": "chat"}
# Healthy clusters in the same Prometheus. Each differs from CHAT in one label.
NEIGHBOURS = [{**CHAT, "namespace": "game"}, {**CHAT, "job": "other"}, {**CHAT, "cluster": "west"}]

VOTERS, LEARNERS = 'flotilla_members{role="voter"}', 'flotilla_members{role="learner"}'
VOTERS_DOWN, LEARNERS_DOWN = 'flotilla_members_down{role="voter"}', 'flotilla_members_down{role="learner"}'
EXPIRY = 'flotilla_certificate_expiry_timestamp_seconds{setting="listen.tls.certificate"}'
COVERAGE = "flotilla_recovery_window_coverage_ratio"
LEADS, TERM, STARTED = "flotilla_raft_is_leader", "flotilla_raft_term", "process_start_time_seconds"
MEMBERS_LAG, MEMBERS_CLOCK = "flotilla_members_lag_seconds", "flotilla_members_clock_offset_seconds"

# A series has a value for each minute. Faults begin at minute FAULT.
FAULT, MINUTES, DAY = 10, 80, 86400


def steady(value):
    return [value] * MINUTES


def then(before, *after):
    """`before` until the fault, then the values of `after`, of which the last one stays. None ends the series."""
    return ([before] * FAULT + list(after) + steady(after[-1]))[:MINUTES]


def growing(step):
    return [minute * step for minute in range(MINUTES)]


def healthy(count=3):
    """The series of each node of a cluster. The first node leads, and the first three vote."""
    values = {"up": 1, "flotilla_peers_up": count - 1, VOTERS: 3, LEARNERS: count - 3, VOTERS_DOWN: 0, LEARNERS_DOWN: 0}
    values |= {"flotilla_workers": 0, "flotilla_gateway_enabled": 0, EXPIRY: 60 * DAY, COVERAGE: 1, TERM: 2, STARTED: -DAY}
    node = {name: steady(value) for name, value in values.items()}
    node |= {"flotilla_raft_commit_index": growing(100), "flotilla_raft_applied_index": growing(100)}
    return [{**node, "flotilla_raft_is_leader": steady(int(number == 0))} for number in range(count)]


def change(nodes, series):
    for node in nodes:
        node.update(series)
    return nodes


def lose(nodes, count, *, discovered):
    """The last nodes stop. A fixed target stays with `up` 0; discovery drops the target."""
    for node in nodes[-count:]:
        node.update({name: values[:FAULT] + [None] * (MINUTES - FAULT) for name, values in node.items()})
        if not discovered:
            node["up"] = then(1, 0)
    change(nodes[:-count], {"flotilla_peers_up": then(len(nodes) - 1, len(nodes) - 1 - count)})
    return nodes


def replace_leader(nodes):
    """The second node takes over. The series of the first one do not show that."""
    change(nodes[1:], {TERM: then(2, 3)})
    nodes[1][LEADS] = then(0, 1)
    return nodes


def slow(histogram):
    """From the fault on, all observations are between 0.1 and 1 s."""
    count = then(0, *range(1, MINUTES))
    return {f'{histogram}_bucket{{le="{bound}"}}': values for bound, values in {"0.1": steady(0), "1": count, "+Inf": count}.items()}


def braces(labels, more=""):
    return "{" + more + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"


def input_series(labels, nodes):
    for number, node in enumerate(nodes):
        for series, values in node.items():
            name, _, own = series.replace("}", ",").partition("{")
            text = " ".join("stale" if value is None else str(value) for value in values)
            yield {"series": name + braces({**labels, "instance": f"n{number}"}, own), "values": text}


@unittest.skipUnless(shutil.which("promtool"), "needs promtool, of Debian's package prometheus")
class Alerts(unittest.TestCase):
    def check(self, nodes, expected, labels=CHAT, neighbours=NEIGHBOURS, blamed=None):
        """`expected` has the names of all alerts that fire, by the minutes since the fault. By default, none fires before it.

        `blamed` is the only instance that the alerts of the last of these minutes name.
        """
        series = list(input_series(labels, nodes))
        for neighbour in neighbours:
            series += input_series(neighbour, change(healthy(), {"flotilla_workers": steady(1), "flotilla_gateway_enabled": steady(1)}))
        tests = [
            {
                "expr": 'group by (alertname, cluster, namespace, job) (ALERTS{alertstate="firing"})',
                "eval_time": f"{FAULT + minute}m",
                "exp_samples": [{"labels": braces({**labels, "alertname": f"Flotilla{name}"}), "value": 1} for name in names.split()],
            }
            for minute, names in ({-1: ""} | expected).items()
        ]
        if blamed:
            named = 'group by (instance) (ALERTS{alertstate="firing", instance!=""})'
            samples = [{"labels": braces({"instance": blamed}), "value": 1}]
            tests.append({"expr": named, "eval_time": f"{FAULT + max(expected)}m", "exp_samples": samples})
        test = {"interval": "1m", "input_series": series, "promql_expr_test": tests}
        with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
            json.dump({"rule_files": [str(RULES)], "tests": [test]}, file)
            file.flush()
            ran = subprocess.run(["promtool", "test", "rules", file.name], capture_output=True, text=True, timeout=120)
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)

    def check_one_node(self, series, expected):
        nodes = healthy()
        nodes[1].update(series)
        self.check(nodes, expected)

    def test_each_table_has_a_row_in_the_runbook(self):
        tables = re.findall(r'label: "(\w+)"', (ROOT / "node/src/metrics/tables.rs").read_text())
        section = RUNBOOK.read_text().split("### FlotillaTableFillsUp")[1].split("###")[0]
        self.assertCountEqual(re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE), tables)

    def test_each_alert_has_a_heading_with_its_severity_in_the_runbook(self):
        rules = re.findall(r"alert: (\w+).*?severity: (\w+)", RULES.read_text(), re.DOTALL)
        entries = re.findall(r"^### (Flotilla\w+)\n\n(?:\*\*(\w+)\.\*\*)?", RUNBOOK.read_text(), re.MULTILINE)
        self.assertCountEqual([(name, severity.lower()) for name, severity in entries], rules)

    def test_each_alert_of_the_last_release_has_a_heading_in_the_runbook(self):
        if reason := lacks_sources(LAST_RELEASE):
            self.skipTest(reason)
        search = ["git", "grep", "-ohE", "alert: Flotilla[[:alnum:]]+", RELEASES[LAST_RELEASE], "--", "deploy"]
        released = set(re.findall(r"Flotilla\w+", subprocess.check_output(search, cwd=ROOT, text=True)))
        headings = set(re.findall(r"^### (\w+)$", RUNBOOK.read_text(), re.MULTILINE))
        self.assertEqual(released - headings, set())

    def test_each_alert_has_a_test(self):
        alerts = set(re.findall(r"alert: Flotilla(\w+)", RULES.read_text()))
        expected = " ".join(re.findall(r'\d: "([A-Za-z ]+)"', Path(__file__).read_text()))
        self.assertEqual(set(expected.split()), alerts)

    def test_healthy_clusters_with_and_without_workers_are_silent(self):
        self.check(healthy(5), {20: ""})

    def test_fixed_target_stops_answering(self):
        for labels in [{"job": "flotilla"}, {"job": "chat"}]:
            nodes = lose(healthy(), 1, discovered=False)
            change(nodes[:2], {VOTERS_DOWN: then(0, 1)})
            self.check(nodes, {1: "NodeDown", 6: "NodeDown VoterDown NodesMissing"}, labels)

    def test_all_fixed_targets_stop_answering(self):
        self.check(lose(healthy(), 3, discovered=False), {2: "NodeDown NoNodes"})

    def test_pod_of_a_voter_is_gone(self):
        nodes = lose(healthy(), 1, discovered=True)
        change(nodes[:2], {VOTERS_DOWN: then(0, 1)})
        self.check(nodes, {2: "", 3: "VoterDown", 69: "VoterDown NodesMissing"})

    def test_pod_of_a_learner_is_gone_and_the_cluster_forgets_it(self):
        nodes = lose(healthy(4), 1, discovered=True)
        change(nodes[:3], {LEARNERS: then(1, *[1] * 10, 0), LEARNERS_DOWN: then(0, *[1] * 10, 0)})
        self.check(nodes, {6: "NodesMissing", 50: "NodesMissing", 65: ""})

    def test_all_pods_are_gone(self):
        self.check(lose(healthy(), 3, discovered=True), {2: "NoNodes", 60: "NoNodes"})
        self.check(lose(healthy(), 3, discovered=True), {2: "NoNodes"}, neighbours=[])

    def test_prometheus_has_never_found_a_node(self):
        self.check([], {-1: "NoNodes"}, {"job": "flotilla"}, neighbours=[])

    def test_planned_shrinking_is_silent_while_three_nodes_stay(self):
        nodes = lose(healthy(5), 2, discovered=True)
        change(nodes[:3], {LEARNERS: then(2, 2, 2, 0), LEARNERS_DOWN: then(0, 2, 2, 0)})
        self.check(nodes, {6: "", 20: ""})
        nodes = lose(healthy(), 1, discovered=True)
        change(nodes[:2], {VOTERS: then(3, 1), LEARNERS: then(0, 1)})
        self.check(nodes, {6: "NodesMissing"})

    def test_quick_restart_is_silent(self):
        nodes = healthy()
        nodes[2] = {name: values[:FAULT] + [None] * 2 + values[FAULT + 2 :] for name, values in nodes[2].items()}
        change(nodes[:2], {VOTERS_DOWN: then(0, 1, 1, 0), "flotilla_peers_up": then(2, 1, 1, 2)})
        self.check(nodes, {minute: "" for minute in range(8)})

    def test_node_that_has_not_joined_does_not_hide_a_voter_that_is_down(self):
        nodes = change(healthy(), {VOTERS_DOWN: then(0, 1)})
        nodes[2].update({VOTERS: then(3, 0), VOTERS_DOWN: steady(0)})
        self.check(nodes, {4: "VoterDown"})

    def test_no_leader(self):
        nodes = healthy()
        nodes[0]["flotilla_raft_is_leader"] = then(1, 0)
        self.check(nodes, {2: "NoLeader"})

    def test_last_worker_is_gone(self):
        nodes = change(healthy(), {"flotilla_gateway_enabled": steady(1)})
        nodes[0]["flotilla_workers"] = then(1, 0)
        nodes[1]["flotilla_workers"] = then(1, *[1] * 5, 0)
        self.check(nodes, {4: "", 7: "NoWorkers"})

    def test_second_worker_matters_only_to_an_application_for_one_process(self):
        for is_one_process, expected in [(1, {3: "SecondWorker"}), (0, {3: ""})]:
            nodes = change(healthy(), {"flotilla_gateway_enabled": steady(1), "flotilla_gateway_one_process": steady(is_one_process)})
            nodes[0]["flotilla_workers"] = steady(1)
            nodes[1]["flotilla_workers"] = then(0, *[1] * 4, 0)
            self.check(nodes, {1: "", 4: ""} | expected)

    def test_cluster_that_gives_up_its_gateway_needs_no_workers(self):
        self.check(change(healthy(), {"flotilla_gateway_enabled": then(1, 0), "flotilla_workers": then(1, 0)}), {5: ""})

    def test_certificate_expires_and_is_renewed(self):
        expiry = then(60 * DAY, *[13 * DAY] * 3, *[DAY // 2] * 3, *[0] * 3, 90 * DAY)
        self.check_one_node({EXPIRY: expiry}, {2: "CertificateExpiresSoon", 5: "CertificateExpires", 8: "CertificateExpires", 9: ""})

    def test_recovery_window_stays_short(self):
        self.check(change(healthy(), {COVERAGE: then(1, *[0.3] * 15, 1)}), {9: "", 11: "RecoveryWindowShort", 15: ""})

    def test_node_is_cut_off_from_the_others(self):
        series = {"flotilla_peers_up": then(2, 0), VOTERS_DOWN: then(0, 2)}
        self.check_one_node(series, {5: "PeersMissing"})

    def test_only_the_node_that_is_cut_off_is_named(self):
        nodes = change(healthy(), {"flotilla_peers_up": then(2, 1), VOTERS_DOWN: then(0, 1)})
        nodes[2].update({"flotilla_peers_up": then(2, 0), VOTERS_DOWN: then(0, 2)})
        self.check(nodes, {5: "VoterDown PeersMissing"}, blamed="n2")

    def test_only_the_end_of_a_broken_link_that_is_out_of_service_is_named(self):
        nodes = change(healthy(), {"flotilla_out_of_service": steady(0)})
        change(nodes[1:], {"flotilla_peers_up": then(2, 1)})
        nodes[2]["flotilla_out_of_service"] = then(0, 1)
        self.check(nodes, {0: "", 2: "OutOfService PeersMissing"}, blamed="n2")

    def test_nodes_without_a_quorum_are_not_blamed(self):
        self.check(change(healthy(), {"flotilla_out_of_service": then(0, 1), LEADS: then(0, 0)}), {-1: "NoLeader", 3: "NoLeader"})

    def test_worker_or_backend_falls_behind_and_catches_up(self):
        self.check_one_node({"flotilla_workers_overloaded": then(0, *[1] * 4, 0)}, {1: "", 3: "WorkerOverloaded", 4: ""})
        self.check_one_node({"flotilla_webhook_queue_age_seconds": then(3, *[40] * 4, 0)}, {1: "", 3: "WebhookBacklog", 4: ""})

    def test_events_wait_for_seconds(self):
        self.check_one_node({'flotilla_event_wait_seconds{cause="workers"}': then(0, 6, 0)}, {-1: "", 0: "EventsWait", 1: ""})

    def test_acks_that_are_long_by_design_excuse_only_waits_for_handlers(self):
        waits = {'flotilla_event_wait_seconds{cause="handlers"}': then(0, 60, 130, 60), "flotilla_event_expected_wait_seconds": steady(120)}
        waits['flotilla_event_wait_seconds{cause="workers"}'] = then(0, 0, 0, 0, 6)
        self.check_one_node(waits, {0: "", 1: "EventsWait", 2: "", 3: "EventsWait"})

    def test_events_of_one_name_have_a_symptom(self):
        for gauge, expected in {"failing": {1: "SomeHandlersFail"}, "stalled": {1: "AcksMissing"}, "slow": {1: "AcksSlow"}}.items():
            self.check_one_node({f'flotilla_event_names_{gauge}{{event="other"}}': then(0, 1, 1, 0)}, {0: "", 2: ""} | expected)

    def test_symptom_pages_only_for_three_clients_in_the_cluster(self):
        for gauge, ticket, page in [("failing", {1: "SomeHandlersFail"}, {1: "HandlersFail"}), ("stalled", {1: "AcksMissing"}, {1: "AcksStopped"})]:
            names, clients = (f'flotilla_event_{kind}_{gauge}{{event="other"}}' for kind in ("names", "clients"))
            for affected, expected in [(0, ticket), (2, ticket), (3, page)]:
                nodes = change(healthy(), {names: then(0, 1, 1, 0), clients: steady(0)})
                change(nodes[:affected], {clients: then(0, 1, 1, 0)})
                self.check(nodes, {0: "", 2: ""} | expected)

    def test_counters_of_failures_page_only_for_three_clients(self):
        clients = 'flotilla_event_clients_failing{event="other"}'
        rare = {"flotilla_events_total": growing(1), "flotilla_events_failed_total": then(0, *growing(1))}
        webhook = {'flotilla_webhook_events_total{outcome="failed"}': then(0, *growing(100))}
        affected, also_affected = (f'flotilla_event_clients_with_failures{{event="{name}"}}' for name in ("other", "save"))
        for series in [rare, webhook]:
            self.check(change(healthy(), series | {clients: steady(0), affected: steady(0)}), {8: "SomeHandlersFail"})
        self.check(change(healthy(), webhook | {clients: then(0, 1), affected: then(0, 1)}), {8: "HandlersFail WebhookFails"})
        # Too few events fail for the nodes to report a name.
        self.check(change(healthy(), webhook | {clients: steady(0), affected: then(0, 1)}), {8: "SomeHandlersFail WebhookFails"})
        # Two clients, of which each fails at two names.
        self.check_one_node(webhook | {clients: steady(0), affected: then(0, 2), also_affected: then(0, 2)}, {8: "SomeHandlersFail"})

    def test_logins_or_connection_handlers_fail(self):
        for gauge, expected in {"logins": {1: "LoginsRefused"}, "connection_handlers": {1: "ConnectionHandlersFail"}}.items():
            self.check_one_node({f"flotilla_{gauge}_failing": then(0, 1, 1, 0)}, {0: "", 2: ""} | expected)

    def test_disk_fills_up_and_is_enlarged(self):
        self.check_one_node({"flotilla_disk_free_bytes": steady(10**9), "flotilla_disk_low": then(0, 1, 1, 0)}, {0: "", 1: "DiskFillsUp", 2: ""})

    def test_rare_events_fail_at_all_nodes(self):
        for step, expected in [(1, {6: "SomeHandlersFail"}), (10, {6: ""})]:
            series = {"flotilla_events_total": growing(step), "flotilla_events_failed_total": then(0, *growing(1))}
            self.check(change(healthy(), series), expected)

    def test_workers_crash_repeatedly(self):
        self.check_one_node({"flotilla_workers_lost_total": then(0, 1, 2, 3)}, {1: "", 2: "WorkersCrash", 13: ""})

    def test_local_clusters_have_the_same_rules(self):
        folder = "node/src/program/dev_cluster"
        self.assertTrue((ROOT / folder / "alerts.yml").read_text() == RULES.read_text(), f"run: cp deploy/alerts.yml {folder}")

    def test_each_alert_names_its_entry_in_the_runbook(self):
        for rule in RULES.read_text().split("- alert: ")[1:]:
            self.assertIn(f"runbook: docs/operations/runbook.md#{rule.split()[0].lower()}\n", rule)

    def test_node_gets_no_log_entries(self):
        stuck = [min(index, 100 * FAULT) for index in growing(100)]
        self.check_one_node({"flotilla_raft_commit_index": stuck, "flotilla_raft_applied_index": stuck}, {5: "FallsBehind"})

    def test_commits_are_slow(self):
        self.check_one_node(slow("flotilla_raft_proposal_duration_seconds"), {7: "SlowDisk"})

    def test_follower_has_a_slow_disk_whether_it_reports_that_or_not(self):
        nodes = healthy()
        nodes[0][MEMBERS_LAG] = then(0.1, *[0.2, 0.3, 0] * 4)
        self.check(nodes, {3: "", 8: "MemberLags", 20: ""})
        nodes[2].update(slow("flotilla_raft_sync_duration_seconds"))
        self.check(nodes, {8: "MemberLags SlowDisk"})

    def test_disk_of_a_follower_hangs_whether_it_reports_that_or_not(self):
        nodes = healthy()
        change(nodes[:2], {VOTERS_DOWN: then(0, 1)})
        self.check(nodes, {3: "VoterDown"})
        nodes[2]["flotilla_raft_open_sync_seconds"] = then(0, *growing(60)[1:])
        self.check(nodes, {1: "DiskHangs", 3: "DiskHangs VoterDown"})

    def test_only_the_leader_misses_a_voter(self):
        nodes = healthy()
        nodes[0].update({VOTERS_DOWN: then(0, 1), "flotilla_peers_up": then(2, 1)})
        self.check(nodes, {3: "VoterDown PeersMissing"})

    def test_frozen_learner_is_reported_also_after_the_cluster_has_forgotten_it(self):
        nodes = healthy(4)
        change(nodes[:3], {LEARNERS: then(1, *[1] * 10, 0), LEARNERS_DOWN: then(0, *[1] * 10, 0)})
        self.check(nodes, {2: "", 3: "NodeExcluded", 20: "NodeExcluded"})

    def test_frozen_leader_is_replaced_and_its_values_do_not_count(self):
        nodes = replace_leader(healthy())
        change(nodes[1:], {VOTERS_DOWN: then(0, 1)})
        nodes[0].update(dict.fromkeys([MEMBERS_LAG, MEMBERS_CLOCK, "flotilla_presence_queue_age_seconds"], then(0, 90)))
        self.check(nodes, {2: "", 8: "VoterDown"})
        nodes[1][LEADS] = steady(0)
        self.check(nodes, {2: "NoLeader"})

    def test_isolated_leader_loses_its_vote_to_a_learner(self):
        nodes = replace_leader(healthy(4))
        nodes[0][VOTERS_DOWN] = then(0, 2)
        change(nodes[1:], {LEARNERS_DOWN: then(0, 1)})
        self.check(nodes, {5: "NodeExcluded"})

    def test_candidate_with_a_higher_term_does_not_hide_the_leader(self):
        self.check_one_node({TERM: then(2, 9)}, {5: ""})

    def test_two_clusters_with_different_terms_have_the_same_labels(self):
        nodes = change(healthy() + change(healthy(), {TERM: steady(7)}), {"flotilla_peers_up": steady(2)})
        self.check(nodes, {-1: "NoLeader NodeExcluded PeersMissing"})

    def test_elections_fail_while_all_disks_are_slow(self):
        nodes = change(healthy(), {**slow("flotilla_raft_sync_duration_seconds"), TERM: then(2, *growing(60)[1:])})
        nodes[0][LEADS] = then(1, 0)
        self.check(nodes, {1: "NoLeader", 7: "NoLeader SlowDisk"})

    def test_member_drops_out_again_and_again(self):
        nodes = healthy()
        change(nodes[:2], {VOTERS_DOWN: then(0, *[1, 0] * 10)})
        self.check(nodes, {3: "", 7: "MemberFlaps"})

    def test_node_crashes_and_is_back_before_each_scrape(self):
        starts = {STARTED: then(-DAY, *growing(60)[FAULT:])}
        self.check_one_node(starts, {2: "", 4: "CrashLoop"})
        self.check([starts], {4: ""}, {"job": "database"})

    def test_rolling_restart_that_always_hits_the_leader_is_silent(self):
        nodes = healthy()
        for number, node in enumerate(nodes):
            away = FAULT + 2 * number
            changes = then(0, 1, 1, 2, 2, 3)
            node[TERM] = [2 + count for count in changes]
            node[LEADS] = [int(count % 3 == number) for count in changes]
            # After its start, a node also counts the leader that it finds.
            node["flotilla_raft_leader_changes_total"] = [9 + n for n in changes[:away]] + [n - number for n in changes[away:]]
            node[STARTED] = [-DAY if minute < away else 60 * away for minute in range(MINUTES)]
            node.update({VOTERS_DOWN: then(0, *[1, 0] * 3), MEMBERS_LAG: then(0, *[0, 2] * 3, 0)})
            node.update({name: [*values[:away], 0 if name == "up" else None, *values[away + 1 :]] for name, values in node.items()})
        self.check(nodes, {minute: "" for minute in range(26)})

    def test_clock_is_wrong_in_the_view_of_its_node_or_of_the_leader(self):
        for number, series, seconds in [(1, "flotilla_clock_offset_seconds", -600), (1, "flotilla_clock_offset_seconds", 600), (0, MEMBERS_CLOCK, 600)]:
            nodes = healthy()
            nodes[number][series] = then(1, *[seconds] * 4, 0)
            self.check(nodes, {1: "", 3: "ClockWrong", 4: ""})

    def test_node_starts_after_a_torn_write(self):
        # The previous process had started in the same way, so the counter does not grow.
        self.check_one_node({"flotilla_raft_torn_writes_total": steady(1), STARTED: then(-DAY, 60 * FAULT)}, {0: "TornWrite", 62: ""})

    def test_node_finds_a_damaged_snapshot(self):
        counter = "flotilla_raft_snapshots_damaged_total"
        self.check_one_node({counter: then(0, 1)}, {0: "SnapshotDamaged", 62: ""})
        self.check_one_node({counter: then(None, 1), STARTED: then(-DAY, 60 * FAULT)}, {0: "SnapshotDamaged"})

    def test_keys_of_the_provider_do_not_load(self):
        failing = {"flotilla_jwks_failing": then(0, 1)}
        self.check_one_node({**failing, "flotilla_jwks_keys": steady(0)}, {0: "", 2: "NoTokenKeys", 20: "NoTokenKeys"})
        self.check_one_node({**failing, "flotilla_jwks_keys": steady(2)}, {14: "", 16: "TokenKeysOld"})

    def test_backend_falls_behind_presence_and_catches_up(self):
        age = "flotilla_presence_queue_age_seconds"
        behind = then(0, *growing(60)[:10], 0)
        self.check(change(healthy(), {age: behind}), {4: "", 6: "PresenceBacklog", 10: ""})
        self.check_one_node({age: behind}, {6: ""})

    def test_backend_fails_at_many_events_of_clients(self):
        answered, failed = (f'flotilla_webhook_events_total{{outcome="{outcome}"}}' for outcome in ("answered", "failed"))
        clients = {f'flotilla_event_clients_{kind}{{event="other"}}': then(0, 1) for kind in ("failing", "with_failures")}
        series = {answered: growing(100), failed: then(0, *growing(100))}
        self.check(change(healthy(), series | clients), {4: "HandlersFail", 8: "HandlersFail WebhookFails"})
        self.check(change(healthy(), {answered: growing(100), failed: growing(1)}), {20: ""})
        self.check(change(healthy(), {answered: steady(0), failed: steady(0)}), {20: ""})

    def test_table_fills_up_and_is_emptied(self):
        usage = 'flotilla_table_usage_ratio{table="revocations"}'
        self.check(change(healthy(), {usage: then(0.79, *[0.8] * 8, 0.1)}), {4: "", 6: "TableFillsUp", 8: ""})

    def test_two_nodes_have_one_name(self):
        self.check_one_node({"flotilla_namesakes": then(0, 1)}, {4: "", 6: "Namesakes"})

    def test_counters_of_faults_grow(self):
        for counter, expected in {
            "flotilla_raft_changes_refused_total": {3: "ChangesRefused"},
            "flotilla_raft_leader_changes_total": {1: "", 5: "LeaderChanges"},
            'flotilla_relay_failures_total{reason="unreachable"}': {6: "RelaysFail"},
            "flotilla_client_streams_refused_total": {1: "TooManyClients"},
            'flotilla_connections_closed_total{reason="slow_consumer"}': {9: "", 11: "SlowConsumers"},
        }.items():
            with self.subTest(counter):
                self.check_one_node({counter: then(0, *range(1, MINUTES))}, expected)
