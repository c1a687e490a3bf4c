//! The code that `#[webhook]` runs before and after its method.

use crate::{Context, HttpRequest, Response, Source, http::wire::Outcome};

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
            let request = self.http.as_mut().and_then(|call| call.webhook.take());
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
        match (Response::of_result(result), is_ok, self.http.is_some()) {
            (response, true, true) => self.answer = response.encode(Outcome::Ok),
            (response, false, true) => self.reject_http(&response, false),
            (response, true, false) => self.reply(&response),
            (response, false, false) => self.refuse(&response),
        }
    }
}
