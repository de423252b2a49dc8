//! The tests beyond the core: valuable but long ones, for hosts with KVM, and the benchmarks.

use super::core::{
    killed_drill, killed_drill_and_down, killed_drill_until_a_timer_fires, killed_drill_until_the_watchdog_acts, lab_with_cheats,
};
use super::{ADDON_IMAGES, ADDONS, ETCD, OLD_VERSIONS, PAIR, REDIS, REPLICAS, alone, name_of, named, on, on_host, up};
use crate::bench;
use crate::cases::killed_drills::{BY_FAULT, IN_THE_WAY_OF_DOWN, UNDONE_BY_THE_HOST, UNDONE_BY_TIMERS};
use crate::cases::{
    application, applications, backups, charts, clients, conformance, crashes, creation, data, desktop, disks, docs, drills,
    etcd_verdicts, faults, forks, generated, growth, hosts, images, kvm, labs, lost_volumes, memory_images, network, nodes,
    outages, page, places, pod_specs, pods, ports, power, recovery, repairs, rotations, scripts, searches, secrets, settings,
    setups, sizes, snapshots, software, tools, upgrades, verdicts, workloads,
};
use crate::support::rig::Rig;
use ktcw_runner::{Part, Shape, Test, Tier};

const TRIO: &Shape = &Shape { name: "trio", options: "--etcd 1 --workers 2", hosts: 0, needs: &[] };
/// What `make up` creates.
const DEFAULT: &Shape = &Shape { name: "default", options: "--etcd 3 --workers 2", hosts: 0, needs: &[] };

const SHOP: &str = "setup/container-images.sh tests/shop";
const NATS: &str = "setup/container-images.sh examples/nats";
const NATS_RELEASES: &str = "setup/container-images.sh examples/nats-releases";
const MONGODB: &str = "setup/container-images.sh examples/mongodb";
const HAPROXY: &str = "setup/container-images.sh examples/haproxy";
const KAFKA: &str = "setup/container-images.sh examples/kafka";
const MINIO: &str = "setup/container-images.sh examples/minio";
/// This installs the servers and the drivers, and runs no test.
const CLIENT_SERVERS: &str = "tests/clients/run.sh --version";
const POSTGRESQL: &str = "setup/container-images.sh examples/postgresql";

pub(super) fn parts() -> Vec<Part> {
    let extended = [
        ("default-cluster", default_cluster()),
        ("page", clicks()),
        ("cheats", ktcw_lab::catalogue::labs(None).expect("valid labs").into_iter().map(lab_with_cheats).collect()),
        ("killed-drills", killed_drills()),
        ("interruptions", interruptions()),
        ("sizes", sizes()),
        ("forks", forks()),
        ("software", software()),
        ("pods", pods()),
        ("verdicts", verdicts()),
        ("setups", setups()),
        ("charts", charts()),
        ("databases", databases()),
        ("data", data()),
        ("searches", searches()),
        ("nats-searches", nats_searches()),
        ("upgrades", upgrades()),
        ("more-hosts", more_hosts()),
        ("lost-hosts", lost_hosts()),
        ("docs", docs()),
        ("desktop", desktop()),
        ("clients", vec![on_host(30.0, scripts::the_clients_work_with_their_real_servers).needs(&[CLIENT_SERVERS])]),
        ("rebuild", vec![on_host(40.0, scripts::builds_are_reproducible)]),
    ];
    let baseline = &[REDIS, r#"setup/baseline.sh "${KTCW_BASELINE:?run: make compare COMMIT=…}""#];
    let benchmarks = [
        ("bench", benchmarks()),
        (
            "compare",
            vec![
                alone(40.0, bench::baseline::up_and_the_first_verdict_beside_another_commit).needs(baseline),
                alone(15.0, bench::baseline::the_next_alert_beside_another_commit).needs(&baseline[1..]),
                alone(100.0, bench::baseline::the_overhead_of_a_sweep_beside_another_commit).needs(baseline),
            ],
        ),
        ("soak", vec![alone(120.0, bench::soak::an_hour_of_everything_loses_and_leaks_nothing)]),
    ];
    let extended = extended.map(|(name, tests)| Part { name, tier: Tier::Extended, tests });
    extended.into_iter().chain(benchmarks.map(|(name, tests)| Part { name, tier: Tier::Benchmark, tests })).collect()
}

fn clicks() -> Vec<Test> {
    let tests = [
        on(PAIR, 12.0, page::a_killed_server_leaves_no_fault_beyond_its_time_limit),
        on(DEFAULT, 5.0, page::clicks_cause_elections_a_partition_and_a_lost_quorum),
        on(DEFAULT, 20.0, page::clicks_power_off_a_worker_and_rewind),
        on(DEFAULT, 10.0, page::clicks_cut_a_link_and_run_a_drill),
        on(DEFAULT, 20.0, page::clicks_play_a_blind_incident),
    ];
    tests.map(|test| test.needs(page::BROWSER)).into()
}

fn desktop() -> Vec<Test> {
    const COMPUTER: &str = "setup/install.sh desktop";
    vec![
        on_host(45.0, desktop::the_first_make_up_compiles_and_asks_once).needs(&[COMPUTER]),
        on_host(35.0, desktop::an_answered_dialog_of_polkit_is_not_taken_for_access).needs(&[COMPUTER]),
        on_host(10.0, desktop::the_package_creates_a_cluster_and_notices_dockers_firewall)
            .needs(&[COMPUTER, "setup/tool.sh cargo-deb"]),
        on_host(20.0, desktop::the_program_of_cargo_install_creates_a_cluster_with_and_without_systemd).needs(&[COMPUTER]),
    ]
}

/// A core test once more, with three controllers and two workers.
fn again(minutes: f64, body: impl Fn(&Rig) + 'static) -> Test {
    named(format!("{}::{}", DEFAULT.name, name_of(&body)), DEFAULT, minutes, body)
}

fn default_cluster() -> Vec<Test> {
    vec![
        up(DEFAULT, 10.0),
        again(1.0, creation::a_new_cluster_passes_verify).leaves_unchanged(),
        again(0.5, creation::vms_share_no_identity).leaves_unchanged(),
        again(1.0, creation::a_second_up_changes_nothing).leaves_unchanged(),
        again(0.5, tools::logs_are_merged_by_time_and_can_be_followed).leaves_unchanged(),
        again(1.5, ports::nodes_listen_on_the_planned_ports_and_demand_a_certificate).leaves_unchanged(),
        again(1.0, secrets::keys_are_only_where_they_are_needed).leaves_unchanged(),
        again(2.0, power::resumed_vms_have_the_right_time).leaves_unchanged(),
        again(3.0, tools::the_guided_tour_succeeds),
        again(6.0, snapshots::a_restore_discards_later_writes),
        again(6.0, recovery::a_snapshot_of_etcd_is_restored_into_members_without_data),
        again(5.0, images::a_loaded_image_runs_on_every_worker_and_survives_a_restore),
        on(DEFAULT, 6.0, drills::a_port_of_a_controller_does_not_stay_bound_to_a_dead_pod),
        on(DEFAULT, 8.0, repairs::the_api_survives_a_power_failure_of_the_controller_with_the_virtual_address),
        on(DEFAULT, 12.0, recovery::a_power_failure_of_all_vms_loses_no_acknowledged_write),
        on(DEFAULT, 25.0, outages::each_controller_loses_power_and_the_cluster_pauses_for_a_minute),
        on(DEFAULT, 30.0, outages::stop_keeps_a_quorum_and_a_snapshot_is_restored_from_off),
        on(DEFAULT, 7.0, etcd_verdicts::a_service_is_watched_while_the_leader_dies_and_a_follower_is_slow),
        on(DEFAULT, 7.0, etcd_verdicts::another_controller_takes_over_our_connections),
        on(DEFAULT, 10.0, etcd_verdicts::a_forbidden_election_fails_and_a_slow_recovery_on_a_starved_host_is_invalid),
        on(DEFAULT, 30.0, settings::settings_reach_every_node_of_a_running_cluster).spoils_snapshot(),
    ]
}

/// The core has the first row of each table.
fn killed_drills() -> Vec<Test> {
    let by_fault = BY_FAULT.map(|row| killed_drill(DEFAULT, 8.0, row));
    let by_timers = UNDONE_BY_TIMERS.map(killed_drill_until_a_timer_fires).into_iter().skip(1);
    let by_watchdog = UNDONE_BY_THE_HOST.map(killed_drill_until_the_watchdog_acts).into_iter().skip(1);
    let by_down = IN_THE_WAY_OF_DOWN.map(killed_drill_and_down).into_iter().skip(1);
    by_fault.into_iter().chain(by_timers).chain(by_watchdog).chain(by_down).collect()
}

fn interruptions() -> Vec<Test> {
    vec![
        on(PAIR, 2.0, recovery::a_killed_save_leaves_the_vms_paused_and_no_snapshot),
        on(PAIR, 12.0, labs::a_killed_lab_start_or_reset_can_be_repeated),
        on(PAIR, 10.0, outages::a_packet_filter_that_separates_the_vms_is_found_with_real_connections),
        on(PAIR, 25.0, growth::a_recreated_worker_invalidates_snapshots).spoils_snapshot(),
        on(ADDONS, 2.0, pods::a_blocked_drain_names_the_budget_and_is_undone),
        on(ADDONS, 30.0, backups::an_application_moves_to_a_new_cluster).spoils_snapshot().needs(&[SHOP]),
        alone(15.0, sizes::one_control_plane_on_three_etcd_members_isolated_and_interrupted),
        alone(8.0, memory_images::a_damaged_memory_image_is_deleted_and_the_vm_boots),
    ]
}

fn sizes() -> Vec<Test> {
    vec![
        alone(3.0, kvm::one_controller_comes_up_is_verified_and_leaves_nothing).needs_kvm().in_ci(),
        alone(35.0, sizes::five_controllers_come_up_and_a_third_worker_is_added),
        alone(60.0, growth::etcd_grows_to_five_and_shrinks_again),
        alone(15.0, growth::one_member_becomes_three),
        alone(40.0, nodes::three_controllers_are_a_complete_cluster),
    ]
}

fn forks() -> Vec<Test> {
    vec![
        on(ETCD, 15.0, forks::a_fork_runs_beside_the_first_cluster),
        on(TRIO, 8.0, pod_specs::a_fork_reaches_its_pods_behind_bridge_netfilter_and_verify_would_notice_otherwise),
        alone(8.0, forks::two_forks_draw_different_random_numbers),
        alone(20.0, forks::up_installs_certificates_that_were_renewed_after_the_snapshot),
        alone(30.0, forks::many_forks_are_independent_and_leave_nothing),
        alone(20.0, network::a_fork_and_its_original_are_drilled_at_once),
        alone(35.0, disks::a_volume_survives_a_restore_a_fork_a_larger_disk_and_a_backup),
        alone(25.0, workloads::images_reach_every_new_vm_and_autoscaling_and_the_pull_proxy_work).needs(&[ADDON_IMAGES]),
    ]
}

fn software() -> Vec<Test> {
    vec![
        on(PAIR, 6.0, clients::prometheus_scrapes_every_component_as_the_documentation_describes)
            .needs(&["setup/container-images.sh tests/prometheus"]),
        on(PAIR, 15.0, nodes::a_running_cluster_gets_a_kubelet_on_its_controller_and_new_settings).spoils_snapshot(),
        on(ADDONS, 30.0, conformance::selected_conformance_tests_pass).needs(&["setup/container-images.sh tests/conformance"]),
        alone(12.0, clients::helm_installs_upgrades_and_removes_a_chart_with_a_claim_and_routes)
            .needs(&[r#"setup/images.sh "$KTCW_PROGRAM" --addons ingress"#, "setup/tool.sh helm"]),
        alone(15.0, software::changes_to_add_ons_stay_until_they_are_reset),
        alone(15.0, software::a_pod_is_isolated_from_its_first_packet).needs(&[ADDON_IMAGES]),
        alone(7.0, software::images_load_compressed_at_the_same_time_and_by_digest),
        alone(7.0, software::the_user_brings_a_pod_network),
        alone(10.0, nodes::a_node_gets_debian_packages_and_kernel_modules),
    ]
}

/// Faults that must respect a pod's own specification.
fn pods() -> Vec<Test> {
    vec![
        up(TRIO, 6.0),
        on(TRIO, 2.0, pod_specs::a_pod_gets_apparmor_zones_and_a_modern_processor_but_no_shared_claim),
        on(TRIO, 8.0, pod_specs::a_loaded_image_is_used_until_a_setting_says_otherwise_and_labels_reach_existing_nodes)
            .spoils_snapshot()
            .needs(&[REDIS, NATS]),
        on(TRIO, 3.0, faults::a_drain_evicts_a_pod_once_even_if_its_successor_returns),
        on(TRIO, 10.0, faults::a_deleted_pod_gets_its_whole_grace_period),
        on(TRIO, 3.0, faults::a_paused_pod_fails_a_liveness_probe_that_is_a_command),
        on(TRIO, 3.0, faults::a_one_way_partition_blocks_the_connections_of_one_side),
        on(TRIO, 3.0, faults::a_pod_that_is_deleted_by_force_runs_beside_its_successor),
        on(TRIO, 10.0, faults::a_reboot_ends_pods_gracefully_and_spares_a_pod_without_a_controller),
        on(TRIO, 25.0, faults::a_budget_that_always_blocks_fails_a_drain_but_a_lack_of_room_does_not),
        on(TRIO, 8.0, faults::the_example_runs_in_pytest),
    ]
}

fn verdicts() -> Vec<Test> {
    vec![
        on(TRIO, 8.0, verdicts::a_new_redirect_a_broken_destination_and_a_slow_start_each_fail),
        on(TRIO, 5.0, verdicts::a_partition_must_come_between_the_replicas),
        on(TRIO, 5.0, verdicts::repeated_kills_do_not_meet_the_back_off),
        on(TRIO, 4.0, verdicts::the_port_of_the_api_a_finished_job_and_a_set_in_a_selector_do_no_harm),
        on(TRIO, 15.0, network::without_root_a_correct_failover_passes_and_a_hidden_broken_replica_fails),
        on(REPLICAS, 12.0, applications::a_partition_into_groups_lets_its_targets_reach_each_other),
        on(PAIR, 35.0, disks::each_disk_fault_tells_a_careful_server_from_a_careless_one),
        on(PAIR, 15.0, applications::a_rollout_drops_requests_only_without_its_hook),
    ]
}

fn setups() -> Vec<Test> {
    vec![
        on(TRIO, 15.0, setups::a_project_is_installed_from_its_own_directories_and_its_replicas_are_reached_by_name),
        on(TRIO, 30.0, applications::a_web_service_is_set_up_once_and_judged_without_code),
        on(PAIR, 12.0, applications::a_control_run_follows_only_a_run_that_leaves_a_doubt),
        on(PAIR, 12.0, applications::an_image_that_the_base_snapshot_lacks_is_reloaded_only_once),
        on(PAIR, 20.0, applications::a_sweep_is_continued_and_writes_a_file_for_its_failure).needs(&[REDIS]),
        on(PAIR, 12.0, applications::a_tag_that_is_pushed_again_repeats_the_setup).spoils_snapshot(),
        on(PAIR, 8.0, setups::a_base_snapshot_from_before_a_new_worker_is_replaced_without_the_application).spoils_snapshot(),
    ]
}

fn charts() -> Vec<Test> {
    const NEEDS: &[&str] = &["command -v helm", REDIS];
    vec![
        on_host(0.5, charts::drill_new_records_the_exact_version_of_a_remote_chart).needs(NEEDS),
        on(PAIR, 5.0, charts::a_chart_from_a_registry_installs_its_namespace_before_its_resource_and_is_reused_offline)
            .needs(NEEDS),
        on(PAIR, 5.0, charts::a_drill_inside_its_chart_is_no_part_of_it_and_a_line_break_in_a_password_is_named).needs(NEEDS),
        on(PAIR, 8.0, charts::helm_decides_which_files_a_chart_has_and_both_versions_of_a_subchart_are_installed).needs(NEEDS),
        on(PAIR, 3.0, charts::a_setup_names_its_obstacles_while_helm_is_still_running).needs(NEEDS),
        on(PAIR, 3.0, charts::a_resource_before_its_operator_ends_the_setup_early).needs(NEEDS),
        on(REPLICAS, 30.0, charts::cloudnative_pg_gets_a_verdict_from_the_uri_in_its_secret)
            .needs(&["setup/container-images.sh examples/cloudnative-pg"]),
    ]
}

fn databases() -> Vec<Test> {
    vec![
        on(PAIR, 20.0, generated::mariadb_from_a_chart_loses_writes_only_if_it_flushes_once_a_second)
            .needs(&["command -v helm", "setup/container-images.sh examples/mariadb"]),
        on(PAIR, 20.0, generated::rabbitmq_loses_writes_only_from_a_classic_queue)
            .needs(&["setup/container-images.sh examples/rabbitmq"]),
        on(PAIR, 20.0, crashes::mongodb_loses_writes_only_with_a_majority_and_the_report_names_its_journal).needs(&[MONGODB]),
        on(PAIR, 25.0, crashes::rounds_find_the_rare_loss_of_io_threads_in_one_run)
            .needs(&["setup/container-images.sh examples/valkey"]),
        on(PAIR, 6.0, places::a_claim_at_the_wrong_path_is_named_with_the_files_that_were_written_instead).needs(&[REDIS]),
        on(PAIR, 6.0, places::a_report_tells_a_server_from_its_sidecars_and_data_from_sockets).needs(&[REDIS]),
        on(PAIR, 8.0, crashes::a_hundred_thousand_files_do_not_delay_the_cut),
        on(PAIR, 12.0, applications::postgresql_is_restored_only_from_a_dump_with_its_rows).needs(&[POSTGRESQL]),
        on(REPLICAS, 25.0, crashes::postgresql_survives_twenty_crashes).needs(&[POSTGRESQL]),
        on(REPLICAS, 10.0, crashes::etcd_survives_a_crash_of_all_three_members)
            .needs(&["setup/container-images.sh examples/etcd"]),
        on(ADDONS, 25.0, application::a_replicated_database_loses_no_row).needs(&[SHOP]),
        on(TRIO, 20.0, applications::nats_loses_writes_only_with_its_default_settings).needs(&[NATS]),
        on(TRIO, 30.0, applications::postgresql_loses_writes_only_with_its_default_settings).needs(&[POSTGRESQL]),
        on(TRIO, 20.0, applications::postgresql_has_equal_replicas_unless_the_standby_stops_replaying).needs(&[POSTGRESQL]),
        on(TRIO, 50.0, setups::cloudnative_pg_loses_writes_only_with_its_default_replication)
            .needs(&["setup/container-images.sh examples/cloudnative-pg"]),
        on(TRIO, 30.0, applications::mongodb_loses_writes_only_with_a_majority).needs(&[MONGODB]),
        on(REPLICAS, 50.0, applications::mongodb_fails_over_with_its_own_driver_and_loses_writes_only_without_a_majority)
            .needs(&[MONGODB]),
    ]
}

fn data() -> Vec<Test> {
    let mut tests = vec![
        on(PAIR, 4.0, setups::a_failed_setup_masks_the_secrets_of_another_namespace),
        on(PAIR, 8.0, rotations::a_new_password_that_the_server_does_not_know_fails).needs(&[REDIS]),
        on(PAIR, 8.0, rotations::a_new_password_in_both_the_secret_and_the_server_passes).needs(&[REDIS]),
        on(PAIR, 15.0, generated::a_single_kafka_broker_loses_writes_with_its_default_settings).needs(&[KAFKA]),
        on(PAIR, 15.0, generated::a_single_kafka_broker_that_flushes_each_message_loses_none).needs(&[KAFKA]),
        on(PAIR, 12.0, generated::minio_loses_no_object_if_it_syncs_after_each_rename).needs(&[MINIO]),
        on(REPLICAS, 20.0, data::a_redis_that_loses_writes_behind_a_proxy_fails_for_three_seeds).needs(&[REDIS, HAPROXY]),
        on(REPLICAS, 10.0, data::a_safe_redis_behind_a_proxy_passes_a_cut_of_its_own_node).needs(&[REDIS, HAPROXY]),
        on(REPLICAS, 120.0, data::a_sweep_finds_the_lost_volume_of_a_primary_first_and_completes).needs(&[REDIS]),
        on(REPLICAS, 20.0, data::two_shards_have_the_rows_of_a_whole_sweep).needs(&[REDIS]),
        on(REPLICAS, 25.0, data::a_sweep_of_pods_with_equal_labels_shows_the_outage_of_the_primary).needs(&[REDIS]),
        on(REPLICAS, 18.0, generated::a_primary_that_sentinels_name_loses_writes_if_it_flushes_once_a_second).needs(&[REDIS]),
        on(REPLICAS, 18.0, generated::a_primary_that_sentinels_name_loses_nothing_if_it_always_flushes).needs(&[REDIS]),
        on(REPLICAS, 18.0, data::a_single_copy_that_is_always_flushed_passes_a_cut_of_each_broker).needs(&[NATS]),
        on(REPLICAS, 10.0, lost_volumes::redis_survives_the_loss_of_a_replica_but_not_of_its_primary).needs(&[REDIS]),
        on(REPLICAS, 8.0, lost_volumes::the_standby_of_postgresql_copies_its_primary_again).needs(&[POSTGRESQL]),
        on(REPLICAS, 8.0, lost_volumes::a_member_of_nats_gets_its_stream_from_the_other_two).needs(&[NATS]),
    ];
    tests.extend(data::SEEDS.map(single_copy_with_seed));
    tests
}

fn single_copy_with_seed(seed: u64) -> Test {
    let body = data::a_single_copy_on_one_of_three_brokers_loses_writes;
    named(format!("{}::seed_{seed}", name_of(&body)), REPLICAS, 18.0, move |rig| body(rig, seed)).needs(&[NATS])
}

fn searches() -> Vec<Test> {
    vec![
        on(REPLICAS, 120.0, searches::the_stale_reads_of_etcd_are_found).needs(&["setup/container-images.sh examples/etcd"]),
        on(REPLICAS, 120.0, searches::the_lost_writes_of_valkey_are_found).needs(&["setup/container-images.sh examples/valkey"]),
        on(REPLICAS, 120.0, searches::the_young_stream_that_nats_loses_is_found).needs(&[NATS_RELEASES]),
    ]
}

fn nats_searches() -> Vec<Test> {
    vec![
        on(REPLICAS, 400.0, searches::the_loss_of_nats_that_needs_three_faults_is_found).needs(&[NATS_RELEASES]),
        on(REPLICAS, 120.0, searches::a_harmless_fault_is_dropped_from_the_loss_of_nats).needs(&[NATS_RELEASES]),
    ]
}

fn upgrades() -> Vec<Test> {
    let tests = [
        alone(80.0, upgrades::three_controllers_are_upgraded_under_load_and_go_back),
        alone(6.0, upgrades::obstacles_are_listed_together_and_nothing_changes),
        alone(150.0, upgrades::a_large_cluster_is_upgraded_although_the_command_dies_in_each_phase),
        alone(25.0, upgrades::a_single_node_upgrades_kubernetes_before_etcd),
        alone(150.0, upgrades::mixed_versions_power_failures_and_a_rollback_lose_nothing),
        alone(20.0, disks::an_upgrade_keeps_a_volume_and_going_back_restores_it),
        alone(15.0, nodes::an_upgrade_includes_the_kubelet_and_kube_proxy_of_a_controller),
    ];
    tests.map(|test| test.upgrades().needs(&[ADDON_IMAGES, OLD_VERSIONS])).into()
}

fn more_hosts() -> Vec<Test> {
    vec![
        alone(45.0, hosts::a_cluster_is_spread_over_hosts_that_can_be_unplugged_and_drained),
        alone(125.0, hosts::a_power_cut_of_a_host_costs_no_more_than_that_of_the_leader),
        alone(10.0, hosts::obstacles_on_a_host_are_named_and_can_be_overcome),
        alone(15.0, hosts::an_encrypted_cluster_fits_a_small_mtu),
        alone(15.0, hosts::whole_clusters_go_to_the_host_with_the_most_room),
    ]
}

fn lost_hosts() -> Vec<Test> {
    vec![
        alone(22.0, hosts::a_host_is_lost_during_a_restore),
        alone(22.0, hosts::a_host_is_lost_during_an_etcd_restore),
        alone(22.0, hosts::a_host_is_lost_during_a_lab),
        alone(45.0, hosts::a_host_is_lost_during_an_upgrade).needs(&[OLD_VERSIONS]),
    ]
}

fn docs() -> Vec<Test> {
    vec![
        alone(180.0, docs::the_commands_of_the_guide_succeed).needs(&[ADDON_IMAGES, SHOP]),
        alone(90.0, docs::the_commands_of_standalone_pages_succeed).needs(&[ADDON_IMAGES, OLD_VERSIONS, SHOP]),
        alone(120.0, docs::the_commands_for_several_hosts_succeed).needs(&[SHOP]),
    ]
}

fn benchmarks() -> Vec<Test> {
    vec![
        alone(55.0, bench::up_plan_and_verify_meet_their_targets),
        on(PAIR, 30.0, bench::crashes::rounds_of_crashes_give_six_times_as_many_cuts_as_power_off).needs(&[REDIS]),
        alone(75.0, bench::page::the_page_is_prompt_and_light).needs(page::BROWSER),
        alone(15.0, bench::emulation::an_idle_cluster_takes_a_quarter_of_a_core),
        alone(50.0, bench::from_memory::a_cold_up_and_a_fork),
        alone(35.0, bench::from_memory::ten_clusters),
        alone(90.0, bench::hosts::three_hosts_are_nearly_as_fast_as_one),
        alone(50.0, bench::workloads::workloads_meet_their_targets).needs(&[ADDON_IMAGES]),
        alone(600.0, bench::upgrade::upgrades_there_and_back).needs(&[OLD_VERSIONS]),
    ]
}
