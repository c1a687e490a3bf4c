// The tests in Chromium. They share one browser, and a node that `tests/e2e/tests/chat_page.rs` starts.

import "./actions";
import "./conversations";
import "./settings";
import "./tabs";
