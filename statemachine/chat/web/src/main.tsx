import { render } from "preact";

import { isStarting, LOGIN, path, start } from "./app";
import { dropCopiedOutboxes } from "./chat/unsent";
import { ignoreDoubleClicks } from "./view/action";
import { App } from "./view/app";
import "./style.css";

ignoreDoubleClicks();
render(<App />, document.getElementById("app")!);
void dropCopiedOutboxes().then(() => {
  if (path.value === LOGIN) isStarting.value = false;
  else void start();
});
