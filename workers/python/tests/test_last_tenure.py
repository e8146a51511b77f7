"""When a worker trusts its lease, and when the last active worker may save without a link."""

from flotilla_worker.link.lease import Lease
from flotilla_worker.standby.last_tenure import LastTenure


def lost_link(worker_count):
    """The active worker of three nodes, whose link has ended."""
    tenure = LastTenure()
    tenure.note_lease(["lease", 3000, True, 1, "4.77", 2])
    tenure.note_workers(worker_count)
    return tenure


def test_worker_with_a_standby_saves_only_with_a_majority_of_witnesses():
    tenure = lost_link(2)
    tenure.note_failed_dial("a", True, None)
    tenure.note_failed_dial("a", True, None)
    assert not tenure.may_save
    tenure.note_failed_dial("b", False, "3.11")
    assert tenure.may_save
    tenure.note_failed_dial("a", False, None)
    assert not tenure.may_save


def test_worker_without_a_standby_saves_until_it_learns_of_a_successor():
    tenure = lost_link(1)
    tenure.note_failed_dial("a", False, "5.77")
    assert tenure.may_save
    tenure.note_failed_dial("a", False, "5.88")
    assert not tenure.may_save

    relinked = lost_link(1)
    relinked.note_lease(["lease", 3000, False, None])
    assert not relinked.may_save


def test_healthy_node_can_report_a_successor_but_is_not_a_witness():
    tenure = lost_link(2)
    for url in "ab":
        tenure.note_accepted_dial(url, "4.77")
    assert not tenure.may_save

    alone = lost_link(1)
    alone.note_accepted_dial("a", "4.77")
    assert alone.may_save
    alone.note_accepted_dial("a", "5.88")
    assert not alone.may_save


def test_after_a_lease_has_run_out_only_one_that_follows_the_last_confirmation_counts():
    lease = Lease()
    lease.note_node(can_confirm=True)
    lease.renew(3, 0)
    lease.renew(3, 10)
    assert (lease.is_valid(10), lease.question) == (False, 1)
    # The process was paused again, so this confirmation is old, too.
    lease.confirm(1)
    lease.renew(3, 20)
    assert (lease.is_valid(20), lease.question) == (False, 2)
    lease.confirm(2)
    assert not lease.is_valid(20)
    lease.renew(3, 20)
    assert lease.is_valid(20)
