//! The core: each command, drill, lab and kind of fault once, on the smallest cluster that can prove it. `completeness` checks that.

use super::{ADDONS, ETCD, HOSTS, OLD, PAIR, REDIS, REPLICAS, alone, named, on, on_host, up};
use crate::cases::killed_drills::{BY_REPAIRER, IN_THE_WAY_OF_DOWN, Row, UNDONE_BY_THE_HOST, UNDONE_BY_TIMERS};
use crate::cases::{
    addons, bad_input, certificates, continuous_backups, crashes, creation, disks, drills, edits, exported_image, faults, forks,
    generated, growth, host_paths, hosts, images, kept_connections, killed_drills, kubeadm, labs, lost_volumes, make_up,
    new_workloads, page, pods, ports, power, power_cuts, quorum, recovery, recovery_point, repairs, scripts, secrets, services,
    settings, snapshots, software, stored_objects, tools, traces, upgrades, users_work, verdicts,
};
use crate::support::drill_runs::kind_of;
use ktcw_fault::kinds::PRESETS;
use ktcw_fault::model::fault::Fault;
use ktcw_judge::file::catalogue::built_in;
use ktcw_judge::file::drill::Drill;
use ktcw_lab::catalogue as lab_catalogue;
use ktcw_lab::format::Lab;
use ktcw_runner::{Part, Shape, Test, Tier};

pub(super) fn parts() -> Vec<Part> {
    let parts = [
        ("commands", commands()),
        ("smoke", smoke()),
        ("labs", incidents().into_iter().chain(lab_catalogue::labs(None).expect("valid labs").into_iter().map(lab)).collect()),
        ("drills", built_in().expect("a valid catalogue").into_iter().map(drill).collect()),
        ("etcd", etcd()),
        ("inside", inside()),
        ("faults", faults()),
        ("crashes", crashes()),
        ("workloads", workloads()),
        ("nodes", nodes()),
        ("hosts", hosts()),
        ("release", release()),
    ];
    parts.map(|(name, tests)| Part { name, tier: Tier::Core, tests }).into()
}

/// Tests that leave the cluster unchanged come first, so that they share one restore.
fn commands() -> Vec<Test> {
    vec![
        up(PAIR, 6.0).proves(&["up"]),
        on(PAIR, 0.5, creation::a_new_cluster_passes_verify).leaves_unchanged().proves(&["verify"]),
        on(PAIR, 0.3, creation::vms_share_no_identity).leaves_unchanged(),
        on(PAIR, 0.2, creation::only_an_edited_unit_is_said_to_have_changed).leaves_unchanged(),
        on(PAIR, 0.5, creation::a_second_up_changes_nothing).leaves_unchanged(),
        on(PAIR, 0.1, creation::the_bill_of_materials_lists_what_is_installed).leaves_unchanged(),
        on(PAIR, 0.5, creation::cloud_init_accepts_every_nodes_user_data).leaves_unchanged(),
        on(PAIR, 0.1, tools::kubectl_and_etcdctl_reach_the_cluster).leaves_unchanged().proves(&["kubectl", "etcdctl"]),
        on(PAIR, 0.1, tools::status_names_leaders_and_lease_holders).leaves_unchanged().proves(&["status", "list"]),
        on(PAIR, 0.2, tools::logs_are_merged_by_time_and_can_be_followed).leaves_unchanged().proves(&["logs"]),
        on(PAIR, 0.1, tools::certificates_are_listed_and_a_kubeconfig_is_merged).leaves_unchanged().proves(&[
            "certs list",
            "certs check",
            "kubeconfig",
        ]),
        on(PAIR, 0.1, tools::ssh_returns_the_exit_code_and_plan_shows_the_files_of_nodes).leaves_unchanged().proves(&["ssh"]),
        on(PAIR, 0.1, tools::the_proxy_forwards_to_the_api).leaves_unchanged().proves(&["proxy"]),
        on(PAIR, 0.2, tools::the_console_opens_a_root_shell).leaves_unchanged().proves(&["console"]),
        on(PAIR, 1.0, tools::a_node_that_is_low_on_memory_is_reported).leaves_unchanged().proves(&["doctor"]),
        on(PAIR, 0.1, certificates::a_user_gets_a_kubeconfig_with_the_rights_of_their_group)
            .leaves_unchanged()
            .proves(&["certs user"]),
        on(PAIR, 0.1, certificates::only_an_approved_request_is_signed).leaves_unchanged().proves(&["certs sign", "certs ca"]),
        on(PAIR, 0.5, ports::nodes_listen_on_the_planned_ports_and_demand_a_certificate).leaves_unchanged(),
        on(PAIR, 0.1, ports::certificates_of_another_authority_are_refused).leaves_unchanged(),
        on(PAIR, 0.1, ports::ssh_accepts_no_passwords).leaves_unchanged(),
        on(PAIR, 0.2, secrets::keys_are_only_where_they_are_needed).leaves_unchanged(),
        on(PAIR, 0.2, settings::invalid_settings_change_nothing).leaves_unchanged(),
        on(PAIR, 0.1, images::images_that_cannot_run_are_refused).leaves_unchanged(),
        on(PAIR, 0.1, verdicts::exec_reaches_a_service_by_its_name).leaves_unchanged().proves(&["drill exec"]),
        on(PAIR, 0.5, faults::an_injected_fault_is_listed_until_it_is_repaired).leaves_unchanged().proves(&[
            "fault inject",
            "fault list",
            "fault repair",
        ]),
        on(PAIR, 0.2, repairs::verify_names_a_wrong_host_key).leaves_unchanged(),
        on(PAIR, 1.0, repairs::verify_names_stopped_units_and_up_starts_them).leaves_unchanged(),
        on(PAIR, 0.5, power::top_shows_a_paused_vm_and_does_not_wait_for_it).leaves_unchanged().proves(&["top"]),
        on(PAIR, 1.0, power::resumed_vms_have_the_right_time).leaves_unchanged().proves(&["pause", "resume"]),
        on(PAIR, 0.5, software::a_reset_undoes_a_change_to_an_add_on).proves(&["addon reset"]),
        on(PAIR, 2.0, tools::the_guided_tour_succeeds).proves(&["tour"]),
        on(PAIR, 1.0, images::an_image_that_lists_more_platforms_than_it_has_runs),
        on(PAIR, 3.0, power::the_host_is_the_only_source_of_time),
        on(PAIR, 2.5, images::a_loaded_image_runs_on_every_worker_and_survives_a_restore).proves(&[
            "image load",
            "image loaded",
            "image unload",
        ]),
        on(PAIR, 3.0, snapshots::a_restore_discards_later_writes).proves(&[
            "snapshot save",
            "snapshot list",
            "snapshot restore",
            "snapshot delete",
        ]),
        on(PAIR, 4.0, users_work::a_restore_and_a_reset_ask_on_a_terminal_and_only_there),
        on(PAIR, 10.0, users_work::a_drill_keeps_the_users_snapshots_files_and_later_changes),
        on(PAIR, 2.0, snapshots::up_restores_the_golden_snapshot_after_down),
        on(PAIR, 5.5, recovery::a_snapshot_of_etcd_is_restored_into_members_without_data),
        on(PAIR, 4.0, pods::a_worker_stops_after_its_pods).proves(&["stop", "start"]),
        on(PAIR, 4.0, page::the_page_follows_a_terminal).needs(page::BROWSER).proves(&["ui"]),
        on(PAIR, 6.0, forks::a_fork_continues_from_memory_with_its_own_identities).proves(&["snapshot fork", "open"]),
        on(PAIR, 4.5, forks::a_paused_fork_has_the_data_of_its_snapshot).proves(&["fork"]),
        on(PAIR, 4.5, forks::run_gives_a_command_its_own_cluster_and_deletes_it).proves(&["run"]),
        on(PAIR, 3.5, secrets::logs_and_reports_contain_no_secret).proves(&["support bundle"]),
        on(PAIR, 10.0, growth::certificates_are_renewed_during_writes).proves(&["certs renew"]),
        on(PAIR, 3.0, growth::a_worker_comes_and_goes).spoils_snapshot().proves(&["node add", "node remove"]),
        on(PAIR, 7.0, disks::a_backup_brings_a_volume_into_a_new_cluster)
            .spoils_snapshot()
            .proves(&["snapshot export", "snapshot import"]),
        on(PAIR, 1.0, creation::a_killed_down_is_repeated_and_leaves_nothing).spoils_snapshot().proves(&["down"]),
    ]
}

/// What `make e2e` runs, together with the test of KVM.
fn smoke() -> Vec<Test> {
    let tests = [
        alone(0.1, bad_input::invalid_input_is_refused_before_anything_is_created),
        on_host(1.0, scripts::the_libvirt_client_works_with_a_real_daemon)
            .needs(&["cargo test --locked --workspace --test libvirt_real --no-run"]),
        on_host(19.0, make_up::the_default_cluster_is_restored_drilled_and_deleted)
            .with_own_cluster()
            .wrapped_in("tests/e2e/front-door.sh"),
        on(PAIR, 14.0, power_cuts::redis_loses_data_only_if_it_flushes_once_a_second).needs(&[REDIS]).proves(&[
            "drill run",
            "drill try",
            "drill search",
        ]),
        on_host(4.0, scripts::drills_work_on_etcd_processes)
            .needs(&["cargo test --locked --workspace --test drills_native --no-run"]),
    ];
    tests.map(Test::in_ci).into()
}

/// The smallest shape with this many members and workers.
fn smallest(members: u8, workers: u8) -> &'static Shape {
    match (members, workers) {
        (..=1, ..=1) => PAIR,
        (..=1, 2) => ADDONS,
        (..=1, 3) => REPLICAS,
        (..=3, 0) => ETCD,
        _ => panic!("the core has no shape with {members} members and {workers} workers"),
    }
}

fn incidents() -> Vec<Test> {
    vec![
        on(PAIR, 8.0, labs::a_blind_incident_names_nothing_and_reports_the_true_outage).proves(&[
            "lab start",
            "lab status",
            "lab hint",
            "lab check",
        ]),
        on(PAIR, 15.0, labs::a_repair_that_harms_or_loses_orders_is_never_solved).proves(&[
            "lab retry",
            "lab solution",
            "lab next",
            "lab reset",
        ]),
        on(PAIR, 15.0, labs::a_failed_or_killed_trial_costs_the_learner_nothing),
        on(PAIR, 10.0, labs::lab_test_finds_each_kind_of_bad_lab),
        alone(15.0, labs::four_forks_get_the_same_incident_and_the_board_shows_who_has_solved_it)
            .with_own_cluster()
            .proves(&["lab board", "lab forget"]),
    ]
}

/// The cluster for a lab, and the minutes that `lab test --no-cheats` takes on it.
fn shape_and_minutes(lab: &Lab) -> (&'static Shape, f64) {
    // The shape with two workers needs add-ons that take long to build.
    let workers = if lab.needs.workers == 2 { 3 } else { lab.needs.workers };
    let shape = smallest(lab.needs.members, workers);
    let minutes_of_variant = if shape == PAIR { 12.0 } else { 22.0 } + 25.0 * lab.trials.len() as f64;
    (shape, minutes_of_variant * lab.variant_names().len() as f64)
}

fn lab(lab: Lab) -> Test {
    let (shape, minutes) = shape_and_minutes(&lab);
    let has_trial = !lab.trials.is_empty();
    let test = named(format!("lab::{}", lab.name), shape, minutes, move |rig| labs::is_solved_by_its_solution(rig, &lab.name))
        .proves(&["lab test"]);
    if has_trial { test.takes_long() } else { test }
}

/// The whole `lab test`. Its cheats wait and boot for so long that it does not fit into the core.
pub(super) fn lab_with_cheats(lab: Lab) -> Test {
    const SLOWDOWN_BY_CHEATS: f64 = 2.3;
    let (shape, minutes) = shape_and_minutes(&lab);
    named(format!("cheats::{}", lab.name), shape, minutes * SLOWDOWN_BY_CHEATS, move |rig| {
        labs::is_solved_by_no_cheat(rig, &lab.name)
    })
}

fn drill(drill: Drill) -> Test {
    let name = drill.name;
    let kind = kind_of(&drill.fault.expect("a drill of the catalogue has a fault"));
    let shape = match drill.min_members.max(drill.min_control_planes) {
        _ if name.starts_with("host-") => HOSTS,
        // One member would be enough for the drill, but its procedure differs for several.
        _ if kind == "restore" => ETCD,
        members => smallest(members, drill.min_workers),
    };
    let minutes = match kind.as_str() {
        "flap" => 18.0,
        "power-off" if shape == ETCD || shape == HOSTS => 13.0,
        "power-off" | "fill-quota" => 7.0,
        _ => 3.5,
    };
    named(format!("drill::{name}"), shape, minutes, move |rig| drills::passes(rig, &name)).injects(kind)
}

/// What needs three members, apart from drills and labs.
fn etcd() -> Vec<Test> {
    let mut tests = vec![
        up(ETCD, 7.0),
        on(ETCD, 1.5, tools::the_commands_of_look_inside_work).leaves_unchanged(),
        on(ETCD, 1.0, drills::refused_drills_inject_nothing).leaves_unchanged(),
        on(ETCD, 2.0, drills::a_running_drill_excludes_others_and_ctrl_c_repairs).leaves_unchanged(),
        on(ETCD, 7.0, drills::a_series_has_reports_and_a_gate_can_fail_a_run).proves(&["drill report"]),
        on(ETCD, 2.0, repairs::verify_names_a_removed_etcd_member),
        on(ETCD, 12.0, quorum::up_replaces_a_member_only_if_its_data_is_missing_or_damaged),
        on(ETCD, 6.0, quorum::without_a_quorum_up_changes_nothing_and_its_way_back_works),
        on(ETCD, 3.0, quorum::a_voter_that_never_started_counts),
        on(ETCD, 8.0, quorum::a_member_that_was_restored_alone_does_not_count_and_can_be_replaced).spoils_snapshot(),
        on(ETCD, 4.0, repairs::the_virtual_address_leaves_a_stopped_api_server),
        on(ETCD, 12.0, growth::a_member_joins_and_the_leader_leaves_during_writes).spoils_snapshot(),
        killed_drill_until_a_timer_fires(UNDONE_BY_TIMERS[0]),
        killed_drill_until_the_watchdog_acts(UNDONE_BY_THE_HOST[0]),
        killed_drill_and_down(IN_THE_WAY_OF_DOWN[0]),
    ];
    tests.extend(BY_REPAIRER.map(|row| killed_drill(ETCD, 3.5, row)));
    tests
}

/// `etcd show`, `trace`, and the workload of `verify`.
fn inside() -> Vec<Test> {
    vec![
        on(PAIR, 0.5, stored_objects::the_history_outlives_a_deletion_and_begins_at_the_last_compaction).proves(&["etcd show"]),
        on(PAIR, 5.0, traces::the_life_of_a_deployment_is_traced).proves(&["trace"]),
        on(PAIR, 6.0, traces::a_claim_a_namespace_and_a_secret_are_traced),
        on(PAIR, 7.0, traces::a_chain_ends_at_whoever_is_missing),
        on(PAIR, 12.0, traces::two_hundred_replicas_are_traced_in_bounded_memory),
        on(PAIR, 0.5, traces::without_a_command_the_trace_follows_everybody_until_ctrl_c),
        on(PAIR, 8.0, new_workloads::dead_extensions_and_broken_policies_fail_and_working_policies_do_not),
        on(PAIR, 16.0, new_workloads::each_missing_step_is_named_and_nothing_is_left),
        on(PAIR, 4.0, new_workloads::a_silent_scheduler_fails_and_ctrl_c_leaves_nothing),
        on(PAIR, 7.0, new_workloads::a_drill_quotes_the_webhook_that_refuses_the_new_pod),
        on(ETCD, 0.5, new_workloads::without_a_worker_the_last_steps_are_not_proven).leaves_unchanged(),
        on(ETCD, 3.0, stored_objects::a_survivor_shows_its_copy_and_the_views_begin_with_the_lost_quorum),
        on(ETCD, 4.0, traces::a_trace_survives_the_loss_of_its_member),
        on(ADDONS, 4.0, stored_objects::every_key_is_decoded_and_agrees_with_kubectl),
    ]
}

pub(super) fn killed_drill(shape: &'static Shape, minutes: f64, row: Row) -> Test {
    named(format!("killed_drill::{}", row.0), shape, minutes, move |rig| killed_drills::killed_and_repaired(rig, row))
}

pub(super) fn killed_drill_until_a_timer_fires(drill: &'static str) -> Test {
    named(format!("killed_drill::timer::{drill}"), ETCD, 9.0, move |rig| killed_drills::guest_timers_repair(rig, drill))
}

pub(super) fn killed_drill_until_the_watchdog_acts(drill: &'static str) -> Test {
    named(format!("killed_drill::watchdog::{drill}"), ETCD, 9.0, move |rig| killed_drills::the_watchdog_repairs(rig, drill))
}

pub(super) fn killed_drill_and_down(drill: &'static str) -> Test {
    named(format!("killed_drill::down::{drill}"), ETCD, 2.0, move |rig| killed_drills::down_removes_the_cluster(rig, drill))
        .spoils_snapshot()
}

fn faults() -> Vec<Test> {
    let preset = |(name, fault): (&str, Fault)| {
        let profile = fault.kind().profile().expect("a preset has a profile");
        // The control run lasts as long as the fault.
        let minutes = 6.0 + f64::from(profile.min_hold_s) / 7.0 + if profile.cuts_power { 2.0 } else { 0.0 };
        let kind = kind_of(&fault);
        named(format!("fault::{name}"), REPLICAS, minutes, move |rig| faults::preset_is_proven_and_repaired(rig, &fault))
            .injects(kind)
    };
    let mut tests = vec![
        up(REPLICAS, 9.0),
        on(REPLICAS, 4.0, faults::several_faults_are_active_and_each_ends_by_itself_or_on_request),
        on(REPLICAS, 9.0, verdicts::a_replica_that_returns_empty_fails),
        on(PAIR, 3.0, lost_volumes::a_pod_returns_with_a_volume_like_a_new_one_and_its_neighbour_loses_nothing),
        on(PAIR, 1.0, lost_volumes::one_container_is_killed_while_its_sidecar_lives),
        on(PAIR, 3.0, lost_volumes::a_killed_drill_leaves_a_working_node),
        on(PAIR, 5.0, faults::a_rollout_replaces_all_pods_unless_its_workload_leaves_that_to_the_user).injects("rollout-restart"),
        on(PAIR, 6.0, kept_connections::a_rollout_passes_only_if_the_server_finishes_its_requests),
        on(PAIR, 8.0, continuous_backups::a_restore_passes_only_if_the_data_was_gone),
        on(PAIR, 3.0, faults::a_full_system_disk_is_freed_again),
        on(PAIR, 4.0, verdicts::stale_rules_on_the_controller_do_not_fail_an_application),
        on(PAIR, 8.0, verdicts::a_sweep_without_a_setup_tests_what_is_installed_now).proves(&["drill sweep"]),
        on(PAIR, 6.0, verdicts::shrink_drops_the_step_that_a_failure_does_not_need).proves(&["drill shrink"]),
    ];
    tests.extend(PRESETS.map(preset));
    tests
}

fn crashes() -> Vec<Test> {
    vec![
        on(PAIR, 7.0, generated::the_three_commands_of_the_tutorial_find_a_loss).needs(&[REDIS]),
        on(PAIR, 3.0, generated::a_setup_ends_early_if_a_pod_can_never_start),
        on(PAIR, 4.0, crashes::pods_start_again_as_after_a_boot_and_keep_only_what_they_have_flushed),
        on(PAIR, 6.0, crashes::a_pod_that_holds_the_mounts_of_its_node_gets_a_real_power_cut),
        on(PAIR, 6.0, crashes::the_saved_log_has_the_last_second_before_a_power_cut_without_the_password),
        on(PAIR, 5.0, crashes::a_killed_run_with_rounds_leaves_a_working_node_with_its_usual_back_off),
        on(PAIR, 12.0, crashes::redis_loses_writes_only_if_it_flushes_once_a_second_and_the_report_names_its_file)
            .needs(&[REDIS]),
        on(PAIR, 12.0, recovery_point::redis_passes_with_an_rpo_only_if_it_keeps_a_log).needs(&[REDIS]),
    ]
}

fn workloads() -> Vec<Test> {
    vec![
        on(PAIR, 0.5, pods::a_cron_job_may_name_a_time_zone).leaves_unchanged(),
        on(PAIR, 0.2, pods::workers_can_mount_nfs).leaves_unchanged(),
        on(PAIR, 0.3, services::an_api_server_reaches_a_webhook_by_its_service).leaves_unchanged(),
        on(PAIR, 0.1, addons::a_claim_larger_than_the_disk_is_refused).leaves_unchanged(),
        on(PAIR, 1.5, pods::pods_have_host_ports_and_directories_and_log_collectors_find_them),
        on(PAIR, 2.0, host_paths::data_is_named_before_it_is_lost_and_logs_are_not),
        up(ADDONS, 8.0),
        on(ADDONS, 0.7, addons::only_the_load_balancer_opens_a_port).leaves_unchanged(),
        on(ADDONS, 2.0, addons::network_policies_are_enforced_and_pods_are_measured).leaves_unchanged(),
        on(ADDONS, 1.5, services::services_survive_restarts_of_kube_proxy).leaves_unchanged(),
        on(ADDONS, 2.0, pods::a_claim_gets_a_volume_that_is_deleted_with_it).leaves_unchanged(),
        on(ADDONS, 1.5, addons::a_service_keeps_its_address_when_the_worker_that_has_it_loses_power),
    ]
}

/// Nodes behave as the books say, and keep what users change on them.
fn nodes() -> Vec<Test> {
    vec![
        on(PAIR, 0.5, kubeadm::etcdctl_saves_a_snapshot_with_and_without_options).leaves_unchanged(),
        on(PAIR, 0.5, kubeadm::a_shell_has_the_usual_tools_and_works_in_any_terminal).leaves_unchanged(),
        on(PAIR, 2.0, kubeadm::no_lookup_fails_while_a_coredns_pod_ends),
        on(PAIR, 4.0, kubeadm::a_static_pod_runs_and_is_accepted_by_verify_drains_and_drills),
        on(PAIR, 3.0, kubeadm::fs_group_is_applied_at_each_mount),
        on(PAIR, 3.0, kubeadm::a_power_cut_after_a_pull_breaks_no_image_and_leaks_no_address),
        on(PAIR, 1.5, disks::the_only_member_does_not_format_a_disk_that_has_lost_its_file_system),
        on(PAIR, 5.0, edits::each_edit_is_kept_before_a_command_replaces_its_file).spoils_snapshot(),
        on(PAIR, 18.0, edits::a_new_key_is_adopted_and_earlier_snapshots_are_readable_or_refused).spoils_snapshot(),
        on(PAIR, 25.0, edits::a_rotated_key_outlives_a_renewal_new_settings_a_new_controller_and_a_backup).spoils_snapshot(),
    ]
}

fn hosts() -> Vec<Test> {
    vec![
        up(HOSTS, 9.0).proves(&["host add"]),
        on(HOSTS, 8.0, hosts::a_snapshot_spans_the_hosts_and_leaves_no_vm_paused),
        on(HOSTS, 10.0, hosts::a_drain_moves_a_member_to_a_spare_host).spoils_snapshot().proves(&["host list", "host drain"]),
        on(HOSTS, 12.0, hosts::another_computer_adopts_the_cluster_and_replaces_a_lost_host)
            .spoils_snapshot()
            .proves(&["adopt", "host remove"]),
    ]
}

fn release() -> Vec<Test> {
    vec![
        up(OLD, 9.0),
        named(
            "stored_objects::of_the_older_version".to_owned(),
            OLD,
            4.0,
            stored_objects::every_key_is_decoded_and_agrees_with_kubectl,
        ),
        on(OLD, 22.0, upgrades::a_cluster_is_upgraded_under_load_and_goes_back)
            .upgrades()
            .injects("upgrade")
            .proves(&["upgrade"]),
        on_host(15.0, scripts::the_package_works_without_a_checkout).with_own_cluster().needs(&["make dist"]),
        alone(6.0, exported_image::make_up_creates_a_cluster_without_go).with_own_cluster(),
    ]
}
