//! Prints a plan as text: VMs, addresses, disks, certificates, files, units and steps.

use crate::apply::action::ApplyStep;
use ktcw_model::event::Stage;
use ktcw_model::plan::{Accel, Content, DiskKind, NodePlan, Plan};
use ktcw_model::plural::counted;
use std::fmt::Write;

/// Formats the plan as text, with the `steps` that would create a new cluster.
pub fn text(plan: &Plan, steps: &[ApplyStep]) -> String {
    let mut out = String::new();
    // Writing to a String cannot fail.
    let _ = write(plan, steps, &mut out);
    out
}

fn write(plan: &Plan, steps: &[ApplyStep], out: &mut String) -> std::fmt::Result {
    write_summary(plan, out)?;
    write_network(plan, out)?;
    write_hosts(plan, out)?;
    write_vms(plan, out)?;
    write_certificates(plan, out)?;
    write_files(plan, out)?;
    write_stages(steps, out)
}

/// Writes the cluster's size, versions, add-ons, image, kernel, acceleration and timers.
fn write_summary(plan: &Plan, out: &mut String) -> std::fmt::Result {
    let spec = &plan.spec;
    let versions = &plan.resolved.image.versions;
    writeln!(
        out,
        "cluster {}: {} etcd, {}, {}",
        plan.cluster,
        spec.etcd,
        counted(spec.control_planes.into(), "control plane"),
        counted(spec.workers.into(), "worker")
    )?;
    writeln!(
        out,
        "  versions  Kubernetes v{}, etcd v{}, containerd {}, CoreDNS {}, Debian {}",
        plan.releases().kubernetes,
        plan.releases().etcd,
        versions.containerd,
        versions.coredns,
        versions.debian
    )?;
    let addons: Vec<&str> = plan.addons.iter().map(|addon| addon.name.as_str()).collect();
    writeln!(out, "  add-ons   {}", addons.join(", "))?;
    writeln!(out, "  image     {}", plan.storage.base_volume)?;
    let own = plan.resolved.kernel.as_ref().map_or("of the image", |_| "given with --kernel");
    writeln!(out, "  kernel    {} ({own})", plan.storage.kernel_volume)?;
    let accel = match &plan.resolved.accel {
        Accel::Kvm { cpu } => format!("KVM, CPU {}", cpu.as_str()),
        Accel::Tcg => format!("TCG (emulation), time dilation {}", plan.resolved.dilation),
    };
    writeln!(out, "  runs on   {accel}")?;
    let timers = &plan.timers;
    writeln!(
        out,
        "  timers    etcd heartbeat {} ms, election {} ms; leases {}/{}/{} s",
        timers.etcd_heartbeat_ms,
        timers.etcd_election_ms,
        timers.lease_duration_s,
        timers.renew_deadline_s,
        timers.retry_period_s
    )
}

fn write_network(plan: &Plan, out: &mut String) -> std::fmt::Result {
    let network = &plan.network;
    let mode = if network.isolated { "isolated" } else { "NAT" };
    writeln!(out, "\nnetwork {} (bridge {}, {mode})", network.name, network.bridge)?;
    match &network.overlay {
        None => writeln!(out, "  VMs       {}, gateway {}", network.subnet, network.gateway)?,
        Some(overlay) => {
            let tunnel = if overlay.encrypt { "VXLAN over WireGuard" } else { "VXLAN, not encrypted" };
            writeln!(out, "  VMs       {}, MTU {} ({tunnel})", network.subnet, overlay.mtu)?;
        }
    }
    writeln!(out, "  API       https://{}:6443 (virtual IP address, moved by keepalived)", network.vip)?;
    writeln!(out, "  pods      {}", network.pod_cidr)?;
    writeln!(out, "  services  {} (API {}, DNS {})", network.service_cidr, network.kubernetes_service, network.dns_service)
}

fn write_hosts(plan: &Plan, out: &mut String) -> std::fmt::Result {
    if let Some(placement) = &plan.spec.placement {
        writeln!(out, "\nhosts")?;
        for (name, host) in &placement.hosts {
            let nodes: Vec<String> = placement.nodes_on(name).map(ToString::to_string).collect();
            let nodes = if nodes.is_empty() { "no nodes".to_owned() } else { nodes.join(", ") };
            writeln!(out, "  {name:<13} zone {}, gateway {}: {nodes}", host.zone, plan.network.on_host(name).gateway)?;
        }
    }

    Ok(())
}

/// Writes each VM's addresses, size and roles, with a line for each of its disks.
fn write_vms(plan: &Plan, out: &mut String) -> std::fmt::Result {
    writeln!(out, "\nVMs")?;
    for node in &plan.nodes {
        let domain = &node.domain;
        writeln!(
            out,
            "  {:<13} {:<15} {} {} CPU {} MiB  {}",
            node.name,
            node.ip,
            node.mac,
            domain.cpus,
            domain.memory_mib,
            roles(node)
        )?;
        for disk in &domain.disks {
            let kind = match disk.kind {
                DiskKind::Root { size_gib } => format!("overlay on the image, {size_gib} GiB"),
                DiskKind::Seed => "cloud-init".to_owned(),
                DiskKind::Etcd { size_gib } => format!("etcd data, {size_gib} GiB"),
                DiskKind::Volumes { size_gib } => format!("volumes of pods, {size_gib} GiB"),
            };
            writeln!(out, "    {} {:<27} {kind}", disk.target, disk.volume)?;
        }
    }

    Ok(())
}

fn write_certificates(plan: &Plan, out: &mut String) -> std::fmt::Result {
    writeln!(out, "\ncertificates")?;
    for cert in &plan.certs {
        let usages: Vec<_> = cert.usages.iter().map(|usage| format!("{usage:?}").to_lowercase()).collect();
        let sans: Vec<_> = cert.dns_names.iter().cloned().chain(cert.ips.iter().map(ToString::to_string)).collect();
        let organizations =
            if cert.organizations.is_empty() { String::new() } else { format!(" O={}", cert.organizations.join(",")) };
        let sans = if sans.is_empty() { String::new() } else { format!(" for {}", sans.join(" ")) };
        writeln!(
            out,
            "  {:<38} {:<15} {:<13} CN={}{organizations}{sans}",
            cert.id,
            cert.ca.common_name(),
            usages.join("+"),
            cert.common_name
        )?;
    }

    Ok(())
}

fn write_files(plan: &Plan, out: &mut String) -> std::fmt::Result {
    writeln!(out, "\nfiles and units (show one: ktcw-vm plan --show NODE:PATH)")?;
    for node in &plan.nodes {
        writeln!(out, "  {}", node.name)?;
        for file in &node.files {
            let secret = match &file.content {
                Content::Pki { item } if item.is_secret() => "  (secret)",
                _ => "",
            };
            writeln!(out, "    {:04o} {}{secret}", file.mode, file.path)?;
        }
        writeln!(out, "    cloud-init meta-data user-data network-config")?;
        writeln!(out, "    units {}", node.units.join(" "))?;
    }

    Ok(())
}

fn write_stages(steps: &[ApplyStep], out: &mut String) -> std::fmt::Result {
    writeln!(out, "\nstages")?;
    for stage in Stage::ALL {
        let own: Vec<&ApplyStep> = steps.iter().filter(|step| step.stage == stage).collect();
        if own.is_empty() {
            writeln!(out, "  {}", stage.title())?;
            continue;
        }
        writeln!(out, "  {} ({})", stage.title(), counted(own.len(), "step"))?;
        for step in own {
            let after = if step.after.is_empty() {
                String::new()
            } else {
                format!("  after {}", step.after.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
            };
            writeln!(out, "    {}{after}", step.id)?;
        }
    }
    Ok(())
}

fn roles(node: &NodePlan) -> &'static str {
    match (node.role, node.control_plane) {
        (ktcw_model::spec::Role::Controller, true) => "etcd, control plane",
        (ktcw_model::spec::Role::Controller, false) => "etcd",
        (ktcw_model::spec::Role::Worker, _) => "worker",
    }
}
