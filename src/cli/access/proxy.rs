//! `ktcw-vm proxy`.

use crate::cli::args::{Global, Proxy};
use crate::cli::{exit, render};
use ktcw_commands::access::proxy;
use ktcw_engine::OpError;

pub(crate) async fn run(global: &Global, args: &Proxy) -> Result<u8, OpError> {
    let env = global.env()?;
    let bound = proxy::bind(&env, args.listen)?;
    render::print_line(&format!(
        "serving the Kubernetes API on https://{}/ (press Ctrl-C to stop)\n{}",
        bound.address, bound.request
    ));
    proxy::serve(&env, bound).await?;
    Ok(exit::OK)
}
