"""Each finding of `raftctl doctor` has a test that provokes it on real members, and follows its advice."""

import re

import pytest

from tests.support.raftctl import ROOT

REMEDIES = "cli/test_doctor_remedies.py"
FOLLOWED_BY = {
    "backup-old": (REMEDIES, "an_old_backup_catches_up_once_the_archive_is_writable"),
    "backup-partial": (REMEDIES, "a_member_without_a_backup_gets_the_flag"),
    "certificate": (REMEDIES, "an_expired_certificate_is_replaced_without_a_restart"),
    "compaction": (REMEDIES, "a_history_that_was_never_compacted_is_compacted"),
    "damaged": (REMEDIES, "a_damaged_member_is_repaired_once_a_majority_is_healthy"),
    "differs": (REMEDIES, "a_member_that_differs_is_restarted_or_replaced"),
    "down": (REMEDIES, "a_silent_member_is_started_or_replaced"),
    "elections": (REMEDIES, "frequent_elections_end_with_a_longer_timeout"),
    "endpoint": (REMEDIES, "a_wrong_endpoint_is_corrected_from_the_member_list"),
    "fragmented": (REMEDIES, "a_fragmented_store_is_defragmented"),
    "full": (REMEDIES, "a_store_at_its_quota_is_compacted_or_gets_more"),
    "isolated": (REMEDIES, "an_isolated_member_catches_up_when_the_network_returns"),
    "joining": (REMEDIES, "a_joining_member_serves_once_it_has_caught_up"),
    "kept-files": ("cli/test_doctor.py", "a_repair_is_named_and_so_are_the_files_that_it_keeps"),
    "kept-store": (REMEDIES, "a_member_that_differs_is_restarted_or_replaced"),
    "lagging": (REMEDIES, "a_member_that_serves_no_reads_is_restarted_and_catches_up"),
    "learner": (REMEDIES, "a_learner_is_promoted"),
    "no-quorum": (REMEDIES, "a_lost_quorum_is_brought_back_or_restored"),
    "no-room": ("cluster/test_no_room.py", "a_snapshot_that_does_not_fit_is_refused_until_the_advised_space_is_freed"),
    "not-compared": (REMEDIES, "hashes_are_compared_on_request"),
    "not-serving": (REMEDIES, "a_member_that_serves_no_reads_is_restarted_and_catches_up"),
    "not-started": (REMEDIES, "a_member_that_never_started_is_started_or_removed"),
    "quota": (REMEDIES, "a_store_at_its_quota_is_compacted_or_gets_more"),
    "recovering": (
        "cluster/test_log_recovery.py",
        "doctor_names_the_wait_after_a_power_failure_and_its_commands_end_it",
    ),
    "rejoining": (REMEDIES, "a_rejoining_member_returns_once_a_majority_is_healthy"),
    "repairing": ("cli/test_doctor.py", "a_repair_is_named_and_so_are_the_files_that_it_keeps"),
    "slow-disk": (REMEDIES, "a_slow_disk_is_exchanged_after_its_member_has_handed_over"),
    "slow-link": (REMEDIES, "a_slow_link_is_repaired"),
    "stalled-disk": (REMEDIES, "a_slow_disk_is_exchanged_after_its_member_has_handed_over"),
    "starting": (REMEDIES, "a_member_that_waits_for_its_first_start_serves_once_the_others_run"),
    "unreachable": (REMEDIES, "an_unreachable_member_gets_the_right_client_url"),
    "unresponsive": (REMEDIES, "a_silent_member_is_started_or_replaced"),
    "versions": ("upgrade/test_rolling.py", "a_rolling_upgrade_with_a_rollback_loses_no_write"),
}
"""The file and the test for each code. Other tests in that file cover variants of the advice."""
NOT_FOLLOWED = {
    "no-metrics": "raftkv always serves /metrics on its client port",
    "no-status": "only older versions of etcd refuse Status",
}


def test_every_finding_is_listed() -> None:
    """test_rules.py checks that the guide lists every finding."""
    guide = (ROOT / "docs/guides/troubleshooting.md").read_text()
    assert set(re.findall(r"^\| `([a-z-]+)` \|", guide, re.MULTILINE)) == FOLLOWED_BY.keys() | NOT_FOLLOWED.keys()


@pytest.mark.parametrize("code", FOLLOWED_BY)
def test_the_listed_test_exists_and_its_file_names_the_finding(code: str) -> None:
    file, name = FOLLOWED_BY[code]
    source = (ROOT / "tests" / file).read_text()
    assert f"def test_{name}(" in source
    assert code in source
