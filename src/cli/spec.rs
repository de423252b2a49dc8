//! The validated settings of a command: options, the config file, and the existing cluster, merged in this order.

use crate::cli::args::{GivenName, Global, SpecArgs};
use crate::cli::config::Config;
use crate::cli::render;
use ktcw_engine::images::versions;
use ktcw_engine::preflight::settings::{self, SettingsFiles};
use ktcw_engine::preflight::{placement, resolve};
use ktcw_engine::provision::{ClusterDir, existing};
use ktcw_engine::{OpError, Reason};
use ktcw_model::sanitize::first_problems;
use ktcw_model::spec::{ClusterName, ClusterSpec, RawSpec, validate_existing};

/// What a command was asked for.
pub(crate) struct RequestedSpec {
    pub spec: ClusterSpec,
    /// The cluster, if it already exists.
    pub existing: Option<ClusterDir>,
    pub files: SettingsFiles,
}

/// The validated settings. Options override the config file, which overrides the existing
/// cluster's settings. The error lists the problems of the config file and the kernel, and those of the first stage that fails:
/// validation, the choice of versions, or reading the settings' files. The placement is only checked if there are none.
pub(crate) fn spec_of(global: &Global, args: &SpecArgs) -> Result<RequestedSpec, OpError> {
    let flags = args.raw(global.cluster.as_deref().map(str::to_owned));
    let config = args.config.as_deref().map(Config::read);
    if let Some(given) = &global.cluster
        && let Some(in_file) = config.as_ref().and_then(|config| config.settings.cluster.as_deref())
    {
        compare_names(given, in_file)?;
    }
    let mut raw = flags.clone().or(config.as_ref().map(|config| config.settings.clone()).unwrap_or_default());
    let mut problems = resolve::kernel_problems(raw.kernel.as_deref(), raw.initrd.as_deref());
    let cluster = existing_cluster(global, &raw)?;
    if let Some(dir) = &cluster {
        // Naming the factor that `up` has chosen is not a change, which would invalidate the snapshots.
        raw.time_dilation.take_if(|wanted| Some(*wanted) == chosen_dilation(dir));
        raw = raw.or(RawSpec::from(dir.spec()));
    }
    let wanted = validate_existing(&raw, cluster.as_ref().map(ClusterDir::spec))
        .and_then(|spec| versions::choose(&raw, spec, cluster.as_ref()))
        .and_then(|mut spec| settings::read_files(&raw, &mut spec).map(|files| (spec, files)))
        .map_err(|found| problems.extend(found));

    let of_file = config.iter().flat_map(|config| config.errors.clone());
    let of_settings = problems
        .iter()
        .map(|problem| config.as_ref().and_then(|config| config.locate(problem, &flags)).unwrap_or_else(|| problem.to_string()));
    let messages = first_problems(of_file.chain(of_settings));
    match wanted {
        Ok((spec, files)) if messages.is_empty() => {
            // This gives each new node a host if the cluster runs on other computers, and may connect to them for that.
            let spec = placement::choose(&global.env_of(spec.name.clone())?, &raw, spec, cluster.as_ref())?;
            Ok(RequestedSpec { spec, existing: cluster, files })
        }
        _ => {
            let help = if args.config.is_some() { "ktcw-vm plan --config-schema" } else { "ktcw-vm up --help" };
            Err(OpError::usage(messages.join("\n       ")).reason(Reason::InvalidSettings).hint(help))
        }
    }
}

/// Keeps the settings of one cluster from reaching another by accident. `--cluster` overrides the file, like any other option.
fn compare_names(given: &GivenName, in_file: &str) -> Result<(), OpError> {
    match given {
        GivenName::Variable(name) if name != in_file => {
            Err(OpError::usage(format!("the config file names the cluster {in_file:?}, but KTCW_CLUSTER names {name:?}"))
                .reason(Reason::InvalidSettings)
                .left("No changes were made.")
                .hint("choose one of them with -c, or unset KTCW_CLUSTER"))
        }
        GivenName::Option(name) if name != in_file => {
            render::status(&format!("note: --cluster {name:?} overrides the cluster {in_file:?} of the config file"));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// The cluster that the settings name, if it exists. An invalid name is no error here, because the validation reports it.
fn existing_cluster(global: &Global, raw: &RawSpec) -> Result<Option<ClusterDir>, OpError> {
    match ClusterName::parse(raw.cluster.as_deref().unwrap_or(ClusterName::DEFAULT)) {
        Ok(name) => existing(&global.env_of(name)?),
        Err(_) => Ok(None),
    }
}

/// The time dilation in the cluster's plan, if it has a readable one.
fn chosen_dilation(dir: &ClusterDir) -> Option<u64> {
    let plan = dir.load_plan().ok().flatten()?;
    Some(u64::from(plan.resolved.dilation.factor()))
}
