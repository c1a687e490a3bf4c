//! The full-screen terminal UI: reads keys, and draws frames.
//!
//! Each frame is rendered entirely from the program's state, so a redraw is enough after a resize or stray output. On
//! exit, the original screen is restored, and the last messages are printed below it.

use std::{
    collections::{BTreeSet, VecDeque},
    io::{self, Read as _, Write as _},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

use super::{
    commands::complete,
    editor::{Draft, Editor},
    keyboard::{Key, Keyboard},
    rooms::Rooms,
    screen::{Frame, Parts, compose},
    view::Input,
};

/// Capacity of the channel from the thread that reads standard input.
const READS_MAX: usize = 16;
/// Minimum interval between two [`Input::Editing`] events, which trigger typing notices.
const EDITING_EVERY: Duration = Duration::from_millis(500);
/// Rows and columns of a terminal that doesn't report its size.
const SIZE: (usize, usize) = (24, 80);
/// Switches to the alternate screen, stops the mouse wheel from sending arrow keys, and turns on bracketed paste.
const ENTER: &str = "\x1b[?1049h\x1b[?1007l\x1b[?2004h";
const LEAVE: &str = "\x1b[?2004l\x1b[?1007h\x1b[?1049l";

pub(super) struct Terminal {
    /// The terminal's original mode, to be restored at the end.
    mode: Termios,
    bytes: mpsc::Receiver<io::Result<Vec<u8>>>,
    resized: Signal,
    terminated: Signal,
    hung_up: Signal,
    keyboard: Keyboard,
    /// Keys that weren't handled yet.
    keys: VecDeque<Key>,
    pub(super) rooms: Rooms,
    editor: Editor,
    prompt: String,
    /// The prompt for a password, while the terminal asks for one instead of a text. The typed password isn't shown.
    secret: Option<String>,
    /// Whether the event loop accepts another line. If not, an Enter key stays queued until it does.
    is_ready: bool,
    /// Whether typed keys wait for the result of a line, for example because they are meant for the room that it opens.
    is_input_held: bool,
    /// The notes since input began to lag behind the user's keys. Each room that is opened meanwhile repeats them, or they
    /// would be visible only for a moment.
    carried: Vec<String>,
    status: String,
    names: BTreeSet<String>,
    reported: Option<Instant>,
    drawn: Frame,
    size: (usize, usize),
    colours: bool,
    /// Whether the first row of the room is on the screen.
    is_top: bool,
}

/// Whether there is a terminal on which texts can be edited.
pub(super) fn is_available() -> bool {
    use io::IsTerminal as _;
    let dumb = std::env::var("TERM").is_ok_and(|term| ["dumb", "cons25", "emacs"].contains(&term.as_str()));
    io::stdin().is_terminal() && io::stdout().is_terminal() && !dumb
}

impl Terminal {
    pub(super) fn start() -> Result<Self> {
        let (sender, bytes) = mpsc::channel(READS_MAX);
        // Read on a dedicated thread, because a read blocks until a key is pressed.
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            loop {
                let read = io::stdin().lock().read(&mut buffer).map(|count| buffer[..count].to_vec());
                let is_last = read.as_ref().map_or(true, Vec::is_empty);
                if sender.blocking_send(read).is_err() || is_last {
                    return;
                }
            }
        });
        let terminal = Self {
            mode: tcgetattr(io::stdin()).context("cannot ask the terminal for its mode")?,
            bytes,
            resized: signal(SignalKind::window_change())?,
            terminated: signal(SignalKind::terminate())?,
            hung_up: signal(SignalKind::hangup())?,
            keyboard: Keyboard::default(),
            keys: VecDeque::new(),
            rooms: Rooms::default(),
            editor: Editor::default(),
            prompt: String::new(),
            secret: None,
            is_ready: false,
            is_input_held: false,
            carried: Vec::new(),
            status: String::new(),
            names: BTreeSet::new(),
            reported: None,
            drawn: Frame::default(),
            size: SIZE,
            colours: anstream::AutoStream::choice(&io::stdout()) != anstream::ColorChoice::Never,
            is_top: false,
        };
        terminal.enter()?;
        Ok(terminal)
    }

    fn enter(&self) -> Result<()> {
        let mut raw = self.mode.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Drain, &raw).context("cannot set the terminal's mode")?;
        print(ENTER).context("cannot write to the terminal")
    }

    /// Restores the terminal's screen and mode, and prints the last messages below what was there before. Ignores errors,
    /// which mean that the terminal is closed.
    pub(super) fn leave(&mut self) {
        let _ = print(LEAVE);
        let _ = tcsetattr(io::stdin(), OptionalActions::Drain, &self.mode);
        let draft = self.editor.replace(Draft::default());
        let mut rows = self.compose().rows;
        self.editor.replace(draft);
        rows.truncate(rows.len().saturating_sub(2)); // Without the status and the prompt.
        let rows = rows.iter().filter(|row| !row.is_empty());
        let _ = print(&rows.fold(String::new(), |text, row| text + row + "\n"));
        self.drawn = Frame::default();
    }

    /// Waits for the user's next action. Cancel-safe.
    pub(super) async fn input(&mut self) -> Input {
        loop {
            while let Some(key) = self.keys.pop_front() {
                if self.is_input_held || (key == Key::Enter && !self.is_ready) {
                    self.keys.push_front(key);
                    break;
                }
                if let Some(input) = self.press(key) {
                    return input;
                }
            }
            // Two Ctrl-C behind queued keys quit. Dropping only those keys could send later text to another conversation.
            if self.keys.iter().rev().take_while(|key| **key == Key::Clear).count() >= 2 {
                return interrupted();
            }
            self.draw();
            tokio::select! {
                read = self.bytes.recv(), if self.keys.len() < READS_MAX * 4096 => match read {
                    Some(Ok(bytes)) if !bytes.is_empty() => self.keys.extend(self.keyboard.keys(&bytes)),
                    Some(Err(error)) => return Input::Failed(anyhow::Error::new(error).context("cannot read the terminal")),
                    _ => return Input::End,
                },
                _ = self.resized.recv() => {}
                _ = self.hung_up.recv() => return interrupted(),
                _ = self.terminated.recv() => return if self.keys.is_empty() { Input::End } else { interrupted() },
            }
        }
    }

    /// Handles a key. Returns an event if the interactive mode must react to it.
    fn press(&mut self, key: Key) -> Option<Input> {
        let page = |terminal: &mut Self| terminal.room_height().saturating_sub(2).max(1);
        match key {
            Key::Enter => {
                self.is_ready = false;
                self.reported = None;
                return Some(match self.secret.take() {
                    Some(_) => Input::Secret(std::mem::take(&mut self.editor.draft).text),
                    None => Input::Line(self.editor.finish()),
                });
            }
            Key::EndOfInput if self.editor.draft.text.is_empty() => return Some(Input::End),
            Key::EndOfInput => {
                self.editor.edit(&Key::Delete);
            }
            Key::Clear => {
                self.editor.replace(Draft::default());
                self.secret = None;
                return Some(Input::Cleared);
            }
            Key::Redraw => self.drawn = Frame::default(),
            Key::Suspend => self.suspend(),
            Key::PageUp => {
                self.rooms.current_mut().scrolled += page(self);
                self.compose();
                return self.is_top.then_some(Input::Older);
            }
            Key::PageDown => {
                let (page, room) = (page(self), self.rooms.current_mut());
                room.scrolled = room.scrolled.saturating_sub(page);
            }
            Key::Room(_) | Key::NextRoom | Key::PreviousRoom if self.secret.is_none() => {
                self.change_room(|rooms| match key {
                    Key::Room(at) => rooms.show(at),
                    key => rooms.step(key == Key::NextRoom),
                });
                return Some(Input::Moved);
            }
            Key::UnreadRoom if self.secret.is_none() => return Some(Input::NextUnread),
            Key::Tab if self.secret.is_none() => self.complete(),
            Key::Up | Key::Down if self.secret.is_some() => {} // A password must not enter the history.
            key => {
                let changed = self.editor.edit(&key);
                let is_due = self.reported.is_none_or(|reported| reported.elapsed() >= EDITING_EVERY);
                if changed && is_due && self.secret.is_none() {
                    self.reported = Some(Instant::now());
                    return Some(Input::Editing(self.editor.draft.text.clone()));
                }
            }
        }
        None
    }

    /// Adds a note to the room on the screen.
    pub(super) fn note(&mut self, text: &str) {
        self.carried.push(text.to_owned());
        self.rooms.current_mut().note(text.to_owned());
    }

    /// Switches rooms by calling `change`. Each room keeps its own unfinished draft.
    pub(super) fn change_room(&mut self, change: impl FnOnce(&mut Rooms)) {
        if self.secret.is_some() {
            return change(&mut self.rooms); // A password is no room's draft.
        }
        self.rooms.current_mut().draft = self.editor.replace(Draft::default());
        change(&mut self.rooms);
        let draft = std::mem::take(&mut self.rooms.current_mut().draft);
        self.editor.replace(draft);
        self.rooms.current_mut().repeat_notes(&self.carried);
    }

    /// Completes a name or a command as far as it is unambiguous, and lists the candidates if it isn't.
    fn complete(&mut self) {
        let draft = &mut self.editor.draft;
        let (start, candidates) = complete(&draft.text[..draft.cursor], &self.names);
        let Some(first) = candidates.first() else { return };
        let is_common = |end: &usize| candidates.iter().all(|other| other.get(..*end) == first.get(..*end));
        let ends = first.char_indices().map(|(at, _)| at).chain([first.len()]);
        let common = &first[..ends.take_while(is_common).last().unwrap_or_default()];
        let typed = draft.cursor - start;
        draft.insert(common.get(typed..).unwrap_or_default());
        if candidates.len() > 1 && common.len() <= typed {
            let list = candidates.iter().map(|candidate| candidate.trim()).collect::<Vec<_>>().join("  ");
            self.rooms.current_mut().note(list);
        }
    }

    /// Sets the prompt and the status row, and redraws. `is_ready` is true if the event loop accepts another line, and
    /// `is_input_held` while all keys must wait.
    pub(super) fn update(&mut self, prompt: String, is_ready: bool, is_input_held: bool, status: String) {
        (self.prompt, self.is_ready, self.is_input_held, self.status) = (prompt, is_ready, is_input_held, status);
        if !is_input_held && self.keys.is_empty() {
            self.carried.clear();
        }
        self.draw();
    }

    /// Asks for a text that isn't shown, such as a password. The user can cancel with Ctrl-C.
    pub(super) fn ask_secret(&mut self, prompt: String) {
        self.secret = Some(prompt);
    }

    pub(super) fn names<'a>(&mut self, names: impl Iterator<Item = &'a String>) {
        self.names = names.cloned().collect();
    }

    /// Returns the number of rows for messages and notes.
    pub(super) fn room_height(&mut self) -> usize {
        self.compose().room_height
    }

    fn compose(&mut self) -> Frame {
        let size = tcgetwinsize(io::stdout()).ok().map(|size| (size.ws_row.into(), size.ws_col.into()));
        let size = size.filter(|&(rows, columns)| rows > 0 && columns > 0).unwrap_or(SIZE);
        if size != self.size {
            self.size = size;
            self.drawn = Frame::default();
        }
        let hidden = Draft::default();
        let (prompt, draft) = match &self.secret {
            Some(prompt) => (prompt, &hidden),
            None => (&self.prompt, &self.editor.draft),
        };
        let (mut frame, is_top) = compose(&mut self.rooms, &Parts { status: &self.status, prompt, draft, size });
        if !self.colours {
            frame.rows.iter_mut().for_each(|row| *row = anstream::adapter::strip_str(row).to_string());
        }
        self.is_top = is_top;
        frame
    }

    /// Updates the screen, and records its messages as drawn unless the terminal is closed.
    fn draw(&mut self) {
        let frame = self.compose();
        if frame == self.drawn || self.paint(&frame).is_ok() {
            self.rooms.drawn.extend(&frame.message_ids);
            self.drawn = frame;
        }
    }

    /// Writes the rows in which `frame` differs from the screen.
    fn paint(&self, frame: &Frame) -> io::Result<()> {
        let mut output = String::from("\x1b[?25l");
        if self.drawn.rows.len() != frame.rows.len() {
            output.push_str("\x1b[2J");
        }
        for (at, row) in frame.rows.iter().enumerate() {
            if self.drawn.rows.get(at) != Some(row) {
                // Erase before writing: after a full-width row, some terminals would erase its last character.
                output.push_str(&format!("\x1b[{};1H\x1b[K{}", at + 1, replicator_terminal::escape_output(row)));
            }
        }
        output.push_str(&format!("\x1b[{};{}H\x1b[?25h", frame.cursor.0 + 1, frame.cursor.1 + 1));
        print(&output)
    }

    /// Suspends this process, until the user resumes it from the shell.
    fn suspend(&mut self) {
        self.leave();
        // If this fails, the program continues.
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TSTP);
        let _ = self.enter(); // If this fails, the next read reports it.
    }
}

fn interrupted() -> Input {
    Input::Failed(anyhow::anyhow!("interrupted; lines that were waiting may not have been sent"))
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}
