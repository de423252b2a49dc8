//! `ktcw-vm versions`.

use crate::cli::args::{Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::cluster::versions;
use ktcw_engine::OpError;
use ktcw_model::version::Product;

pub(crate) fn run(global: &Global) -> Result<u8, OpError> {
    let all: Vec<_> = Product::ALL.into_iter().flat_map(versions::list).collect();
    if global.format == Format::Json {
        render::print_pretty_json(&all)?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["software", "version", "tested", "built"]);
    let yes_or_no = |is_true| if is_true { "yes" } else { "no" };
    for line in all {
        let version = format!("{}{}", line.version, if line.default { " (default)" } else { "" });
        table.add_row([&line.product.to_string(), &version, yes_or_no(line.tested), yes_or_no(line.built)]);
    }
    render::print_line(&format!(
        "{table}\n\nEach tested Kubernetes version works with each tested etcd version.\n\
         An upgrade can go to the next minor version, but cannot skip one.\n\
         You can also choose another patch release. A version is built when it is first used."
    ));
    Ok(exit::OK)
}
