//! The validated settings of a command: options, the config file, and the existing cluster, merged in this order.

use crate::cli::args::{Global, SpecArgs};
use crate::cli::config::Config;
use ktcw_engine::images::versions;
use ktcw_engine::preflight::settings::{self, SettingsFiles};
use ktcw_engine::preflight::{placement, resolve};
use ktcw_engine::provision::{ClusterDir, existing};
use ktcw_engine::{OpError, Reason};
use ktcw_model::spec::{ClusterName, ClusterSpec, RawSpec};

/// What a command was asked for.
pub(crate) struct RequestedSpec {
    pub spec: ClusterSpec,
    /// The cluster, if it already exists.
    pub existing: Option<ClusterDir>,
    pub files: SettingsFiles,
}

/// The validated settings. Options override the config file, which overrides the existing
/// cluster's settings. The error lists all problems.
pub(crate) fn spec_of(global: &Global, args: &SpecArgs) -> Result<RequestedSpec, OpError> {
    let flags = args.raw(global.cluster.clone());
    let config = args.config.as_deref().map(Config::read);
    let mut raw = flags.clone().or(config.as_ref().map(|config| config.settings.clone()).unwrap_or_default());
    let mut problems = resolve::kernel_problems(raw.kernel.as_deref(), raw.initrd.as_deref());
    let mut cluster = None;
    // `validate_existing` below reports an invalid name.
    if let Ok(name) = ClusterName::parse(raw.cluster.as_deref().unwrap_or("ktcw"))
        && let Some(dir) = existing(&global.env_of(name)?)?
    {
        // Naming the factor that `up` has chosen is not a change, which would invalidate the snapshots.
        let chosen = || Some(u64::from(dir.load_plan().ok()??.resolved.dilation.factor()));
        raw.time_dilation.take_if(|wanted| Some(*wanted) == chosen());
        raw = raw.or(RawSpec::from(dir.spec()));
        cluster = Some(dir);
    }
    let spec = ktcw_model::spec::validate_existing(&raw, cluster.as_ref().map(ClusterDir::spec));
    let spec = spec.and_then(|spec| versions::choose(&raw, spec, cluster.as_ref()));
    let wanted = spec.and_then(|mut spec| settings::read_files(&raw, &mut spec).map(|files| (spec, files)));
    let wanted = wanted.map_err(|found| problems.extend(found));
    let with_line = |problem| config.as_ref().and_then(|config| config.locate(problem, &flags));
    let mut messages: Vec<String> = config.iter().flat_map(|config| config.errors.clone()).collect();
    messages.extend(problems.iter().map(|problem| with_line(problem).unwrap_or_else(|| problem.to_string())));
    match wanted {
        Ok((spec, files)) if messages.is_empty() => {
            let spec = placement::choose(&global.env_of(spec.name.clone())?, &raw, spec, cluster.as_ref())?;
            Ok(RequestedSpec { spec, existing: cluster, files })
        }
        _ => {
            let help = if args.config.is_some() { "ktcw-vm plan --config-schema" } else { "ktcw-vm up --help" };
            Err(OpError::usage(messages.join("\n       ")).reason(Reason::InvalidSettings).hint(help))
        }
    }
}
