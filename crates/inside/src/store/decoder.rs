//! Decodes values with Kubernetes' own codecs. They run in `hyperkube decode`, whose source is `images/hyperkube/decode.go`.

use crate::value::{Content, Encoding, recognize};
use crate::write::{Operation, Write};
use etcd_client::{Event, EventType, KeyValue};
use ktcw_engine::OpError;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// One process serves all values, because it needs longer to start than to decode a thousand of them.
pub(crate) struct Decoder {
    _process: Child,
    values: ChildStdin,
    answers: BufReader<ChildStdout>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Answer {
    Object(serde_json::Value),
    Error(String),
}

impl Decoder {
    pub(crate) fn start(hyperkube: &Path) -> Result<Decoder, OpError> {
        let mut command = Command::new(hyperkube);
        command.arg("decode").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        // Ctrl-C goes to the terminal's process group, and must not end the decoder before us.
        let mut process = command.process_group(0).spawn().map_err(failed)?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (values, answers) = pipes.ok_or_else(|| failed(io::ErrorKind::BrokenPipe.into()))?;
        Ok(Decoder { _process: process, values, answers: BufReader::new(answers) })
    }

    /// A damaged value is no error, but [`Content::Undecodable`].
    pub(crate) async fn decode(&mut self, bytes: &[u8]) -> Result<(Encoding, Content), OpError> {
        let (encoding, content) = recognize(bytes);
        let content = match content {
            Some(content) => content,
            None => match self.ask(bytes).await.map_err(failed)? {
                Answer::Object(json) => Content::of_json(json),
                Answer::Error(why) => Content::Undecodable(one_line(&why)),
            },
        };
        Ok((encoding, content))
    }

    async fn ask(&mut self, bytes: &[u8]) -> io::Result<Answer> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.values.write_all(&[&length.to_be_bytes(), bytes].concat()).await?;
        let mut line = String::new();
        self.answers.read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Decodes an event of a watch that reports the previous values too.
    pub(crate) async fn write(&mut self, event: &Event) -> Result<Write, OpError> {
        let entry = event.kv().ok_or_else(|| OpError::failed("etcd has reported a change without its key"))?;
        let operation = match event.event_type() {
            EventType::Delete => Operation::Deleted,
            EventType::Put if entry.version() == 1 => Operation::Created,
            EventType::Put => Operation::Changed,
        };
        let before = self.content(event.prev_kv()).await?;
        let after = self.content((operation != Operation::Deleted).then_some(entry)).await?;
        Ok(Write::new(entry.mod_revision(), String::from_utf8_lossy(entry.key()).into_owned(), operation, before, after))
    }

    async fn content(&mut self, entry: Option<&KeyValue>) -> Result<Option<Content>, OpError> {
        let Some(entry) = entry else { return Ok(None) };
        Ok(Some(self.decode(entry.value()).await?.1))
    }
}

fn failed(error: io::Error) -> OpError {
    OpError::failed(error).context("hyperkube could not decode a value").hint("ktcw-vm image build --force")
}
