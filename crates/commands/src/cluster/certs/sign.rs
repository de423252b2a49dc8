//! `ktcw-vm certs sign`: signs approved CertificateSigningRequests with the CA's key on the host.
//! Does not approve requests, and ignores custom signers.

use ktcw_adapters::kube::{WaitingRequest, Written, retry_read};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::host_time;
use ktcw_model::sanitize::one_line;
use ktcw_pki::{RequestError, Signer, SigningRequest};
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// How often `--watch` looks for approved requests.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often to try to answer a request that another client changes at the same time.
const ATTEMPTS: usize = 3;

/// The result of one request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Answered {
    /// The name of the CertificateSigningRequest.
    pub(crate) request: String,
    /// What the request got. In JSON, its fields are next to `request`.
    #[serde(flatten)]
    pub answer: Answer,
}

/// What was written to the status of a CertificateSigningRequest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "result", rename_all = "kebab-case")]
pub enum Answer {
    /// The request got its certificate.
    Issued {
        /// Whom the certificate identifies.
        subject: String,
        /// When it expires.
        not_after: jiff::Timestamp,
    },
    /// The signer has refused the request, and marked it as failed.
    Failed {
        /// Why it was refused, in words for the user.
        reason: String,
    },
}

impl fmt::Display for Answered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = one_line(&self.request);
        match &self.answer {
            Answer::Issued { subject, not_after } => {
                write!(f, "certificate issued for request {request}: {}, valid until {not_after}", one_line(subject))
            }
            Answer::Failed { reason } => write!(f, "request {request} failed: {}", one_line(reason)),
        }
    }
}

/// Signs until Ctrl-C. Reports once if the API does not answer, and keeps retrying.
///
/// # Errors
/// None: it shows the errors of [`answer_all`] as progress, and tries again.
pub async fn keep_signing(env: &Env, session: &Session, report: impl Fn(Answered)) -> Result<(), OpError> {
    let mut stop = env.frontend.interrupted();
    let mut tick = host_time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last_error = None;
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            _ = stop.changed() => return Ok(()),
        }
        // Ctrl-C does not interrupt a request that is being answered.
        let error = answer_all(session, &report).await.err().map(|error| error.message);
        if error != last_error {
            env.status(error.as_deref().unwrap_or("the API answers again"));
            last_error = error;
        }
    }
}

/// Issues or fails every approved request of the built-in signers. Calls `report` for each.
/// A request that another client changes during each attempt stays unanswered, without a report or an error.
///
/// # Errors
/// `Kind::Failed` if the API fails or the CA cannot sign. Earlier answers stay. A refused request is an [`Answer::Failed`], not an error.
pub async fn answer_all(session: &Session, mut report: impl FnMut(Answered)) -> Result<(), OpError> {
    let api = session.api()?;
    for _ in 0..ATTEMPTS {
        let mut conflicts = false;
        for request in retry_read(|| api.waiting_requests()).await? {
            let Some(signer) = Signer::from_name(&request.signer) else { continue };
            let now = jiff::Timestamp::now();
            let (written, answer) = match issue(session, signer, &request, now) {
                Ok((certificate, answer)) => (api.answer_request(&request, Ok(&certificate)).await?, answer),
                Err(RequestError::Refused(refusal)) => {
                    let reason = refusal.to_string();
                    (api.answer_request(&request, Err(&reason)).await?, Answer::Failed { reason })
                }
                Err(RequestError::Pki(error)) => return Err(error.into()),
            };
            match written {
                Written::Yes => report(Answered { request: request.name, answer }),
                Written::Conflict => conflicts = true,
            }
        }
        if !conflicts {
            break;
        }
    }
    Ok(())
}

/// Signs a request with the CA of its signer. Returns the certificate as PEM, and the answer to show.
fn issue(
    session: &Session,
    signer: Signer,
    request: &WaitingRequest,
    now: jiff::Timestamp,
) -> Result<(String, Answer), RequestError> {
    let request = SigningRequest { signer, pem: &request.pem, usages: &request.usages, lifetime: request.lifetime };
    let issued = session.keyring.issue_requested(&request, now)?;
    Ok((issued.cert, Answer::Issued { subject: issued.subject, not_after: issued.not_after }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_a_sentence_as_text_and_fields_as_json() {
        let not_after = jiff::Timestamp::from_second(1_795_000_000).expect("a time");
        let issued = Answered { request: "me".to_owned(), answer: Answer::Issued { subject: "CN=me".to_owned(), not_after } };
        insta::assert_snapshot!(issued.to_string());
        let expected =
            serde_json::json!({ "request": "me", "result": "issued", "subject": "CN=me", "not_after": "2026-11-18T11:06:40Z" });
        assert_eq!(serde_json::to_value(&issued).expect("JSON"), expected);
    }

    /// The subject is the requester's text, and it is printed on the administrator's terminal.
    #[test]
    fn control_characters_of_a_request_do_not_reach_the_terminal() {
        let reason = "the usage \u{1b}[2J is unknown\nsecond line".to_owned();
        let failed = Answered { request: "x".to_owned(), answer: Answer::Failed { reason } };
        assert!(failed.to_string().contains("the usage [2J is unknown second line"), "{failed}");
    }
}
