//! The full-screen terminal of `ktcw-vm top`.

use super::frame::{footer, frame};
use ktcw_commands::inspect::top::state::State;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::layout::Rect;
use ratatui::{DefaultTerminal, Frame};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// How often the input thread checks whether it should end.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    Quit,
    /// The terminal was resized.
    Repaint,
}

/// A terminal in raw mode on the alternate screen. Dropping it restores the terminal; so does a panic.
pub(crate) struct Screen {
    terminal: DefaultTerminal,
    reading: Arc<AtomicBool>,
    pub inputs: mpsc::UnboundedReceiver<Input>,
}

impl Screen {
    pub(crate) fn open() -> io::Result<Screen> {
        let terminal = ratatui::try_init().inspect_err(|_| ratatui::restore())?;
        let (sender, inputs) = mpsc::unbounded_channel();
        let reading = Arc::new(AtomicBool::new(true));
        let keep_reading = reading.clone();
        std::thread::spawn(move || read_inputs(&keep_reading, &sender));
        Ok(Screen { terminal, reading, inputs })
    }

    pub(crate) fn show(&mut self, state: &State) -> io::Result<()> {
        self.terminal.draw(|target| paint(state, target)).map(|_| ())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.reading.store(false, Ordering::SeqCst);
        ratatui::restore();
    }
}

/// Sends the user's inputs until `keep_reading` is false, nobody receives them, or the terminal fails.
fn read_inputs(keep_reading: &AtomicBool, sender: &mpsc::UnboundedSender<Input>) {
    while keep_reading.load(Ordering::SeqCst) {
        // A blocking read cannot be cancelled, so poll with a timeout.
        let Ok(has_event) = event::poll(POLL_INTERVAL) else { return };
        if !has_event {
            continue;
        }
        let Ok(event) = event::read() else { return };
        if let Some(input) = input(&event)
            && sender.send(input).is_err()
        {
            return;
        }
    }
}

/// Draws the state, and the key help in the last line.
pub(crate) fn paint(state: &State, target: &mut Frame<'_>) {
    let Rect { width, height, .. } = target.area();
    let view = frame(state, width, height.saturating_sub(1));
    let mut footer = footer(width);
    footer.area.y = height.saturating_sub(1);
    target.buffer_mut().merge(&view);
    target.buffer_mut().merge(&footer);
}

fn input(event: &Event) -> Option<Input> {
    match event {
        Event::Resize(..) => Some(Input::Repaint),
        Event::Key(key) if key.kind == KeyEventKind::Press => match key.code {
            KeyCode::Char('q') | KeyCode::Esc => Some(Input::Quit),
            // In raw mode, Ctrl-C does not send a signal.
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => Some(Input::Quit),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::crossterm::event::KeyEvent;

    #[test]
    fn only_q_escape_and_ctrl_c_quit() {
        let key = |code, modifiers| input(&Event::Key(KeyEvent::new(code, modifiers)));
        assert_eq!(key(KeyCode::Char('q'), KeyModifiers::NONE), Some(Input::Quit));
        assert_eq!(key(KeyCode::Esc, KeyModifiers::NONE), Some(Input::Quit));
        assert_eq!(key(KeyCode::Char('c'), KeyModifiers::CONTROL), Some(Input::Quit));
        assert_eq!(key(KeyCode::Char('c'), KeyModifiers::NONE), None);
        assert_eq!(input(&Event::Resize(80, 24)), Some(Input::Repaint));
        assert_eq!(input(&Event::FocusLost), None);
    }
}
