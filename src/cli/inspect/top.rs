//! `ktcw-vm top`: a live full-screen view of the cluster, or with `--once` one frame as plain text.

use crate::cli::args::{Format, Global, Top};
use crate::cli::{exit, render, signals};
use crate::top::screen::{Input, Screen};
use crate::top::{frame, full_height, plain};
use jiff::Timestamp;
use ktcw_commands::inspect::top::{Poller, State, watch};
use ktcw_engine::OpError;
use ktcw_model::host_time;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The minimum size, which also applies without a terminal.
const WIDTH: u16 = 80;
const HEIGHT: u16 = 24;

/// Prints one frame for `--once` or JSON. Otherwise shows the live view, which needs a terminal.
pub(crate) async fn run(global: &Global, args: &Top) -> Result<u8, OpError> {
    let once = args.once || global.format == Format::Json;
    let terminal = std::io::stdout().is_terminal() && std::io::stdin().is_terminal();
    if !once && !terminal {
        return Err(OpError::usage("standard input or output is not a terminal").hint("use ktcw-vm top --once"));
    }
    let poller = Arc::new(Poller::new(&global.env()?)?);
    if once {
        poller.poll_all_once().await;
        let state = poller.state();
        match global.format {
            Format::Json => render::print_pretty_json(&state)?,
            Format::Text => {
                let (width, height) =
                    terminal_size::terminal_size().map_or((WIDTH, HEIGHT), |(width, height)| (width.0, height.0));
                render::print(&plain(&frame(&state, width.max(WIDTH), height.max(full_height(&state)))));
            }
        }
        return Ok(exit::OK);
    }
    let tasks = watch(&poller);
    let result = run_live(&poller).await;
    drop(tasks);
    result
}

/// Repaints every second until the user quits.
async fn run_live(poller: &Poller) -> Result<u8, OpError> {
    let mut stop = signals::interrupted();
    let mut screen = Screen::open().map_err(OpError::failed)?;
    let mut tick = host_time::interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = poller.state();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                last = State { at: Timestamp::now(), ..poller.state() }.after(&last);
                screen.show(&last).map_err(OpError::failed)?;
            }
            input = screen.inputs.recv() => match input {
                Some(Input::Repaint) => screen.show(&last).map_err(OpError::failed)?,
                Some(Input::Quit) | None => return Ok(exit::OK),
            },
            _ = stop.wait_for(|stop| *stop) => return Ok(exit::INTERRUPTED),
        }
    }
}
