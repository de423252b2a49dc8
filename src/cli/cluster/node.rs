//! `ktcw-vm node add` and `node remove`.

use crate::cli::args::{Global, NodeAdd, NodeCommand, NodeRemove, NodeRole};
use crate::cli::change_output::ChangeOutput;
use ktcw_commands::cluster::node::{self, AddRequest, prepare_removal};
use ktcw_engine::OpError;
use ktcw_engine::provision::data_loss::RemoveRequest;
use ktcw_engine::provision::remove_node;
use ktcw_model::spec::Role;

pub(crate) async fn run(global: &Global, command: &NodeCommand) -> Result<u8, OpError> {
    match command {
        NodeCommand::Add(args) => add(global, args).await,
        NodeCommand::Remove(args) => remove(global, args).await,
    }
}

async fn add(global: &Global, args: &NodeAdd) -> Result<u8, OpError> {
    let env = global.env()?;
    let role = match args.role {
        NodeRole::Worker => Role::Worker,
        NodeRole::Etcd => Role::Controller,
    };
    let nodes = AddRequest { role, count: args.count, verify: !args.no_verify, allow_unsafe: args.allow_unsafe_placement };
    let env = &env;
    let output = ChangeOutput { global, cluster: &env.cluster, timings: args.timings };
    output.show(|events| async move { node::add(env, nodes, &events).await }).await
}

async fn remove(global: &Global, args: &NodeRemove) -> Result<u8, OpError> {
    let env = global.env()?;
    let request = RemoveRequest { node: args.node.clone(), force: args.force, verify: !args.no_verify };
    let removal = prepare_removal(&env, request).await?;
    let env = &env;
    let output = ChangeOutput { global, cluster: &env.cluster, timings: args.timings };
    output.show(|events| async move { remove_node::remove(env, removal, &events).await }).await
}
