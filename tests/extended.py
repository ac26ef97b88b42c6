"""The slow tests that only `make test-extended` runs. CI runs every other test on every commit.

A scenario about money, access, deletion, recovery, distance or compatibility belongs here only if
CI keeps a smaller instance of it.

Each entry is the start of a pytest node id below `tests/`, in which `*` stands for any text.
"""

import re
from typing import Final

_FULL_SIZES: Final = (
    "cli/admin/restore_model/test_stories.py::*[600]",
    "cli/admin/restore_model/test_stories.py::*real_nodes",  # CI has test_absent_provider.py
    "cli/admin/test_first_year.py::*[ef-150]",
    "cli/admin/test_operator_campaign.py::test_backups_recovery_and_payments_work_after_every",
    "cli/admin/test_recover.py::test_node_recovers_from_disk_loss_under_load",
    "ageing/test_ageing.py::*three_years",
    "browser/test_console.py::test_one_code*[20]",
    "cluster/shop/test_node_cures.py::test_a_disk",
    "cluster/shop/test_shop_clock.py::*[full",
    "cluster/shop/test_shop_clock.py::test_a_shop_that_was_off",
    "cluster/shop/test_shop_losses.py::*[full",
    "cluster/test_dev.py::test_providers_are_paid",  # CI has cluster/test_hub_guide.py
    "cluster/test_dev.py::test_sample_traffic",
    "demo/test_demo.py",  # CI runs `make demo`
    "demo/test_economy.py",
    "differential/rules/test_check_order.py::test_two_violations",
    "differential/test_campaign.py::test_engines_agree_on_10000_random_blocks",
    "distance/test_thin_links.py::*[full",
    "distance/test_thin_uplink.py::*[full",
    "faults/test_failing_calls.py::*[fdatasync ENOSPC]",
    "faults/test_failing_calls.py::test_leader*[pwrite EIO]",
    "faults/test_failing_calls.py::test_no_write*[pwrite EIO]",
    "apps/gateway/customers/test_campaign.py::*[200]",
    "apps/gateway/hub/test_campaign.py::*[128]",
    "apps/gateway/monitoring/test_server_checks.py::test_one_failed_call*[all]",
    "apps/gateway/top_up/test_restores.py::*[postgresql]",
    "apps/gateway/top_up/test_restores.py::test_a_lost_customer_comes_back_once",
    "node/archive/test_old_log.py::test_answers_stay*[60]",
    "node/processes/test_catch_up.py::test_follower_catches_up_after_missing_100_mib[frozen]",
    "node/processes/test_kills.py::test_no_acknowledged_payment_is_lost_after_single",
    "node/processes/test_kills.py::test_sdk_receipts*[6-3]",
    "node/processes/test_pauses.py::test_a_leader_frozen_under_load_loses_nothing",
    "node/reading/test_changes.py::test_one_client_follows_a_thousand_accounts",
    "node/salvage/test_disasters.py::test_a_restore_resumes[full]",
    "node/salvage/test_loss_matrix.py::*[full",
    "operations/test_packet_loss.py",  # CI has distance/test_thin_links.py
    "operations/test_shop_hosts.py",
    "real/test_hub.py::*[250-",
    "real/test_models.py",  # CI has console/pages/test_models.py
    "simulator/test_simulator.py::test_ledger_survives_200_power_losses",
)
# CI runs the same scenario with another database, distance, time zone or fault.
_FURTHER_VARIANTS: Final = (
    "cli/admin/test_backups.py::test_trial_restore",
    "cli/admin/test_backups_after_changes.py::test_a_repair_asks",
    "cli/admin/test_backups_after_changes.py::test_a_restore_asks",
    "cli/admin/test_backups_after_changes.py::test_a_restore_counts_a_new_voter",
    "cli/admin/test_backups_after_changes.py::test_a_restore_uses_the_current_majority",
    "cli/admin/test_ca_rotation.py::test_running_client_survives",
    "cli/admin/test_membership.py::test_a_node_joins_and_another_leaves",  # CI adds kills
    "cli/admin/test_membership.py::test_cancelled_join",
    "cli/admin/test_membership.py::test_returning_node",
    "cli/admin/test_move.py::test_all_addresses_change",
    "cli/admin/test_rekey.py::test_new_node_joins_after",
    "cluster/test_dev.py::test_restart_reuses_the_ledger",
    "cli/commands/test_payout.py::test_an_edited_file_pays_each_row_once_or_is_refused[many]",
    "cluster/test_outbox.py::test_a_payout_that_is_killed",  # CI has the outbox
    "apps/console/pages/test_operator_page.py::test_operator_page_shows_outages",
    "apps/console/pages/test_pages.py::test_an_export_waits",
    "apps/console/pages/test_summaries.py::test_months_and_days_equal_the_statements[Asia/",
    "apps/console/pages/test_summaries.py::test_months_and_days_equal_the_statements[UTC]",
    "faults/test_failing_calls.py::test_follower*[fdatasync EIO]",
    "apps/gateway/http/test_admin.py::test_with_its_own_listener*[2]",
    "apps/gateway/monitoring/test_webhook.py::test_one_of_two_replicas*[sqlite]",
    "apps/gateway/runtime/test_workers.py::test_metrics_add_up",
    "apps/gateway/store/test_audit_log.py::test_a_bad_token_is_refused*postgresql",
    "apps/gateway/store/test_audit_log.py::test_a_provider_is_paused_again*postgresql",
    "apps/gateway/store/test_audit_log.py::test_sign_up_is_turned_off*postgresql",
    "apps/gateway/top_up/test_debits.py::test_lost_debits*[postgresql]",
    "node/applying/test_history_index.py::test_missing_index*[catalogue]",
    "node/backups/test_archive.py::test_writer_is_interrupted*[KeyboardInterrupt",
    "node/clients/test_direct_connection_process_exit.py::*[program1-grpc]",
    "node/clients/test_direct_connection_process_exit.py::*[program2-grpc]",
    "node/clients/test_direct_connection_process_exit.py::*[program3-grpc]",
    "node/clients/test_direct_connection_process_exit.py::*[program3-links]",
    "node/clients/test_direct_connection_process_exit.py::*[program4-grpc]",
    "node/clients/test_direct_connection_process_exit.py::*[program4-links]",
    "node/clients/test_direct_connection_process_exit.py::*[program5-grpc]",
    "node/clients/test_market_reads.py::test_name_index_survives*[family]",
    "node/processes/test_idle.py::test_idle_ledger_stops",
    "node/processes/test_idle.py::test_new_leader_resolves_envelopes_admitted",
    "node/processes/test_idle.py::test_paused_follower",
    "node/processes/test_moved_nodes.py::test_configured_peer_address",
    "node/processes/test_nat.py::test_client_handles*[True]",
    "node/processes/test_nat.py::test_payments_continue*[advertised balancer]",
    "node/processes/test_nat.py::test_payments_continue*[balancer]",
    "node/processes/test_nat.py::test_payments_continue*[nat]",  # CI has test_real_nat.py
    "node/processes/test_restarts.py::test_a_damaged_entry_before_the_snapshot",
    "node/processes/test_restarts.py::test_kill_before_the_first_snapshot",
    "node/processes/test_restarts.py::test_node_with_a_wiped_directory",
    "node/processes/test_restarts.py::test_restart_after_clean_shutdown",
    "node/processes/test_scrubbing.py::test_readers_and_followers",
    "node/processes/test_write_failures.py::test_leader_exits_without_acknowledging_on",
    "node/processes/test_write_failures.py::test_nothing_is_acknowledged_when_writes",
    "node/reading/test_proofs.py::test_restarted_node_signs*[family]",
    "node/test_node_process.py::test_an_emptied_directory*[genesis.bin]",
    "real/test_charges.py::test_a_cached_call_that_is_stopped*[completions]",
    "real/test_clients.py::test_langchain*-json]",
    "simulator/test_claims.py::test_claims_on_thin_links[*-0.2]",
    "simulator/test_scenes.py::test_scripted_scenario_succeeds_at_300_ms",
    "simulator/test_scenes.py::test_scripted_scenarios_succeed_at_shorter_distances",
    "simulator/test_scenes.py::test_scripted_scenarios_succeed_on_thin_links",
    "simulator/test_simulator.py::test_distant_ledger_survives_random_faults[*-150]",
    "simulator/test_simulator.py::test_distant_ledger_survives_random_faults[*-30]",
    "simulator/test_simulator.py::test_distant_ledger_survives_random_faults[5-300]",
    "simulator/test_simulator.py::test_ledger_on_thin_links_survives_random_faults[5-300]",
)
_FURTHER_SEEDS: Final = (
    "cluster/shop/test_shop_guards.py::test_further_pairs",
    "cluster/shop/test_shop_losses.py::test_further_pairs",
    "core/test_raft_chaos.py",
    "differential/machines/",
    "apps/gateway/calls/test_charge_property.py::*[seeds1]",
    "apps/gateway/hub/test_worst_losses.py::test_a_provider_combines*[2]",
    "apps/gateway/hub/test_worst_losses.py::test_a_provider_combines*[3]",
    "apps/gateway/model_based/test_mishaps.py::test_further_seeds",
    "apps/gateway/model_based/test_model.py::test_further_seeds",
    "released/test_key_migration.py::*[120]",
    "simulator/test_claims.py::test_further_seeds",
    "simulator/test_simulator.py::test_ledger_survives_long_random_fault_runs[*-106",
    "simulator/test_simulator.py::test_ledger_survives_long_random_fault_runs[*-11",
    "simulator/test_simulator.py::test_ledger_survives_long_random_fault_runs[*-12",
    "simulator/test_simulator.py::test_ledger_survives_long_random_fault_runs[5-100]",
    "simulator/test_watchers.py::test_further_seeds",
    "simulator/test_watchers.py::test_mirrors_equal_the_log[2]",
    "simulator/test_watchers.py::test_mirrors_equal_the_log[3]",
)
_TESTS_OF_TESTS_AND_LOAD_TOOLS: Final = (
    "client/transport/test_submit_state_machine.py::test_checker_detects",
    "differential/test_frozen_rules.py",
    "differential/test_mutants.py",
    "fuzz/test_compare.py",
    "loadtests/",
    "project/test_ci.py::test_the_merge_check_continues",
    "real/test_fake.py",
    "simulator/test_scenes.py::test_a_planted_fault_is_found",
)
_FUZZERS_AND_SWEEPS: Final = (
    "browser/test_console.py::test_pages_are_accessible_and_fit_a_phone_screen",
    "apps/console/pages/test_overview.py::test_further",
    "apps/console/pages/test_overview.py::test_the_next_steps",
    "apps/console/pages/test_pages.py::test_bad_queries_and_forms_get_no_server_error[*xb2]",
    "apps/console/pages/test_pages.py::test_bad_queries_and_forms_get_no_server_error[9999",
    "apps/console/pages/test_seller_pages.py::test_a_statement_adds_up_while_calls_go_on",
    "differential/test_costs.py",
    "apps/gateway/monitoring/test_problems.py::test_further",
    "ledger/test_imports.py::test_each_module_can_be_imported_first",
    "operations/test_prometheus.py",
    "real/test_openapi.py",
)
_FURTHER_INSTALLATIONS: Final = (
    "client/test_without_core.py::test_remaining_sdk_tests_pass_without_native_core",
    "project/test_install.py::*[git]",
    "project/test_install.py::*[sdist]",
    "project/test_install.py::*unpinned",
    "project/test_install.py::test_the_released_sdk_wheel",
    "project/test_litellm.py",
    "project/test_packaging.py",
    "project/test_portability.py::test_the_demo_runs",
)
ENTRIES: Final = (
    *_FULL_SIZES,
    *_FURTHER_VARIANTS,
    *_FURTHER_SEEDS,
    *_TESTS_OF_TESTS_AND_LOAD_TOOLS,
    *_FUZZERS_AND_SWEEPS,
    *_FURTHER_INSTALLATIONS,
)
_PATTERN: Final = re.compile("|".join(re.escape(each).replace(r"\*", ".*") for each in ENTRIES))


def set_of(nodeid: str) -> str:
    """Returns the set that has the slow test with this pytest node id: `ci` or `extended`."""
    return "extended" if _PATTERN.match(nodeid.removeprefix("tests/")) else "ci"
