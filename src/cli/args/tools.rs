//! Options of the commands that read a cluster or run other programs, and of `image` and `support`.

use super::upgrade::VersionArgs;
use super::values::{address, count};
use clap::{Args, Subcommand};
use ktcw_image::addon_programs::ON_DEMAND;
use ktcw_image::cache::is_digest;
use ktcw_model::spec::NodeName;
use std::path::PathBuf;

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm ssh controller-0
  ktcw-vm ssh controller-0 -- journalctl -u etcd -n 20")]
pub(crate) struct Ssh {
    /// Node name, e.g. controller-0
    #[arg(value_parser = NodeName::parse)]
    pub node: NodeName,
    /// Command to run, with its arguments
    #[arg(last = true)]
    pub command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm logs worker-0
  ktcw-vm logs etcd --since \"5 min ago\"
  ktcw-vm logs kube-apiserver controller-0 -f")]
pub(crate) struct Logs {
    /// Node or component (etcd, kube-apiserver, kubelet, …)
    pub what: String,
    /// Limit the output to this component or node
    pub other: Option<String>,
    /// Keep printing new lines
    #[arg(long, short)]
    pub follow: bool,
    /// Number of recent lines per node
    #[arg(long, short = 'n', default_value_t = 200, value_parser = |text: &str| count::<u32>(text, 0..=1_000_000))]
    pub lines: u32,
    /// Show lines since this time, as in journalctl
    #[arg(long)]
    pub since: Option<String>,
    /// Show only etcd's elections, in sentences with the names of the nodes
    #[arg(long, alias = "election")]
    pub elections: bool,
}

/// Arguments for another program. Each command that uses them sets their help.
#[derive(Debug, Clone, Args)]
pub(crate) struct PassthroughArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub args: Vec<String>,
}

impl PassthroughArgs {
    /// Whether the arguments ask for help. Those after `--` belong to a third program.
    pub(crate) fn asks_for_help(&self) -> bool {
        let mut own = self.args.iter().map(String::as_str).take_while(|word| *word != "--").enumerate();
        own.any(|(position, word)| matches!((position, word), (_, "--help" | "-h") | (0, "help")))
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Kubeconfig {
    /// Merge it into $KUBECONFIG or ~/.kube/config and switch to it
    #[arg(long)]
    pub merge: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Certs {
    #[command(subcommand)]
    pub command: Option<CertsCommand>,
}

#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(crate) enum CertsCommand {
    /// List certificates with their names and expiry dates
    List,
    /// Check the certificates on this computer and on the nodes
    Check,
    /// Renew certificates on the nodes, one node at a time
    Renew {
        /// Renew only certificates that expire within this many days [default: all]
        #[arg(long, value_name = "DAYS", value_parser = |text: &str| count::<u16>(text, 0..=36_500))]
        within: Option<u16>,
        /// Show how long each stage and node took
        #[arg(long)]
        timings: bool,
        /// Skip the final health check
        #[arg(long)]
        no_verify: bool,
    },
    /// Print a CA certificate
    #[command(after_help = "Example:\n  ktcw-vm certs ca etcd > etcd-ca.pem")]
    Ca {
        /// CA to print
        #[arg(value_enum, default_value = "kubernetes")]
        which: CaName,
    },
    /// Issue certificates for approved CertificateSigningRequests
    ///
    /// `ktcw-vm kubectl certificate approve` does this automatically.
    Sign {
        /// Keep running until interrupted
        #[arg(long)]
        watch: bool,
    },
    /// Create a certificate for a user and print a kubeconfig
    User(UserArgs),
}

#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(after_help = "Example:\n  (umask 077; ktcw-vm certs user jane --group developers > jane.kubeconfig)")]
pub(crate) struct UserArgs {
    /// User name, as in RoleBindings
    pub name: String,
    /// Group of the user (can be repeated)
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
    /// Validity in days, limited by that of the CA [default: 365]
    #[arg(long, value_name = "DAYS", value_parser = |text: &str| count::<u16>(text, 1..=36_500))]
    pub days: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CaName {
    Kubernetes,
    Etcd,
    FrontProxy,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Proxy {
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:6443", value_name = "ADDR:PORT", value_parser = address)]
    pub listen: std::net::SocketAddr,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:\n  ktcw-vm open hello")]
pub(crate) struct Open {
    /// Service to open [default: the add-on ingress, with a list of its routes]
    pub service: Option<String>,
    /// Namespace of the service
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// Port of the service [default: its first]
    #[arg(long, value_parser = |text: &str| count::<u16>(text, 1..=65_535))]
    pub port: Option<u16>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum AddonCommand {
    /// Undo your changes to the objects of an add-on
    Reset {
        /// dns, witness, or one of --addons
        name: String,
    },
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ImageArgs {
    #[command(subcommand)]
    pub command: ImageCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ImageCommand {
    /// Build the VM image, and other versions of Kubernetes or etcd
    Build {
        #[command(flatten)]
        versions: VersionArgs,
        /// Also build these add-ons; otherwise `up` builds them when it needs them
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ON_DEMAND)]
        addons: Vec<String>,
        /// Build it even if it exists
        #[arg(long)]
        force: bool,
        /// Debian mirror [default: $KTCW_MIRROR, or the one this computer uses]
        #[arg(long, value_name = "URL")]
        mirror: Option<String>,
    },
    /// Write the VM image to a file, for other computers
    #[command(
        after_help = "The file also has the add-ons that are built already. --kubernetes and --etcd-version add a version to the default one."
    )]
    Export {
        /// New file, e.g. ktcw-vm-image.tar.gz
        file: PathBuf,
        #[command(flatten)]
        versions: VersionArgs,
        /// Build these add-ons first, if they are missing
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = ON_DEMAND)]
        addons: Vec<String>,
    },
    /// Install an exported VM image instead of building one
    Import {
        /// File, or HTTP or HTTPS address
        source: String,
        /// Expected digest [default for an address: from SHA256SUMS next to the file]
        #[arg(long, value_name = "DIGEST", value_parser = sha256)]
        sha256: Option<String>,
    },
    /// List VM images
    #[command(alias = "ls")]
    List {
        /// Print the packages and Go modules of the current image
        #[arg(long)]
        sbom: bool,
    },
    /// Delete unused VM images, and all memory images
    Prune,
    /// Load container images onto all workers
    #[command(
        after_help = "Examples:\n  ktcw-vm image load hello:1       # from docker, podman or containerd on this computer\n  ktcw-vm image load hello.tar     # from an archive"
    )]
    Load {
        /// Names of images, archives of them (plain, gzip or zstd), or - for standard input
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
        /// Additional name for the only image in the archive, with a tag or a digest
        #[arg(long)]
        name: Option<String>,
    },
    /// List the container images that were loaded
    Loaded,
    /// Remove a loaded container image from all workers
    Unload {
        /// Name of the image
        image: String,
    },
}

fn sha256(text: &str) -> Result<String, &'static str> {
    is_digest(text).then(|| text.to_lowercase()).ok_or("expected 64 hexadecimal digits")
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LibvirtArgs {
    #[command(subcommand)]
    pub command: LibvirtCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum LibvirtCommand {
    /// Start the private libvirt; without systemd, `up` does that for you
    Start,
    /// Stop and delete the private libvirt, unless it has VMs
    Stop,
    /// Run a program where the addresses of the VMs are reachable
    Exec {
        /// Program and its arguments [default: your shell]
        #[arg(trailing_var_arg = true)]
        command: Vec<std::ffi::OsString>,
    },
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SupportArgs {
    #[command(subcommand)]
    pub command: SupportCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum SupportCommand {
    /// Collect configuration, reports and logs of a cluster in a .tar.gz file
    Bundle {
        /// Output file [default: ./ktcw-support-<cluster>.tar.gz]
        file: Option<PathBuf>,
    },
}
