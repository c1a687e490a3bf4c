//! Executes a webhook: decodes its HTTP request, and provides the code that `#[webhook]` runs around its method.

use super::wire::{self, Outcome, ResponseHead};
use crate::{
    Context, HttpRequest, Response, Service, Source,
    context::{ERROR_BYTES_MAX, hex, json},
    requests::{self, Target},
};

/// Executes a call that begins with [`wire::PREFIX`].
///
/// # Errors
/// If it is malformed, or no webhook. No method has run then.
pub(crate) fn call<S: Service>(target: Target<'_, S>, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    let (mut head, body) = wire::decode_request(request).ok_or("the HTTP request is malformed")?;
    let method = head.webhook.take().ok_or("only nodes of 0.9 or later call routes")?;
    cx.webhook = Some(Box::new(HttpRequest::of(&mut head, body)));
    requests::call(target, cx, format!("{{{}:{{\"webhook\":{{}}}}}}", json(&method)).as_bytes())
}

impl Context<'_> {
    /// Returns the request to pass to the webhook `method`. If a required signature is missing, responds with 401 and
    /// returns None. `argument` is the request if it came in the JSON form, and not as a call of `$routes`.
    #[doc(hidden)]
    pub fn admit_webhook(&mut self, method: &str, may_be_unsigned: bool, argument: HttpRequest) -> Option<HttpRequest> {
        let sender = self.login().filter(|user| matches!(user.source(), Source::Webhook(_)));
        let is_signed = sender.is_some_and(|sender| sender.subject() == method);
        if !is_signed {
            // Any page can make a browser send a webhook with the login of its user.
            (self.user, self.visitor) = (None, None);
        }
        if is_signed || may_be_unsigned {
            let request = self.webhook.as_deref_mut().map(std::mem::take);
            return Some(request.unwrap_or(argument).signed(is_signed));
        }
        let why = format!("{method} takes only webhooks whose signature a node has checked");
        self.fail(&Response::from(why).with_status(401));
        None
    }

    /// Responds with the result of a webhook method. An `Err` rolls back all changes of the call.
    #[doc(hidden)]
    pub fn answer_webhook(&mut self, result: Result<impl Into<Response>, impl Into<Response>>) {
        let is_ok = result.is_ok();
        match (Response::of_result(result), is_ok, self.webhook.is_some()) {
            (response, true, true) => self.answer = response.encode(Outcome::Ok),
            (response, false, true) => reject(&response),
            (response, true, false) => self.reply(&response),
            (response, false, false) => self.refuse(&response),
        }
    }
}

/// Responds with an error, and rolls the call back. The rollback is a trap, whose message limits the response.
fn reject(response: &Response) -> ! {
    let mut head = response.head();
    let text = str::from_utf8(response.body()).unwrap_or_else(|_| {
        head.body_hex = hex(&response.body()[..response.body().len().min(ERROR_BYTES_MAX)]);
        ""
    });
    let encode = |head: ResponseHead, body: &str| [&json(&Outcome::Error(head)), "\n", body].concat();
    let (status, encoded) = (head.status, encode(head, text));
    if encoded.len() <= ERROR_BYTES_MAX {
        statemachine::refuse(&encoded);
    }
    let why = format!("this error's response is too long: a rollback can carry only {ERROR_BYTES_MAX} bytes");
    statemachine::refuse(&encode(ResponseHead { status, ..ResponseHead::default() }, &why))
}
