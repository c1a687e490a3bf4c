import { render } from "preact";

import { isStarting, LOGIN, path, start } from "./app";
import { ignoreDoubleClicks } from "./view/action";
import { App } from "./view/app";
import "./style.css";

ignoreDoubleClicks();
render(<App />, document.getElementById("app")!);
if (path.value === LOGIN) isStarting.value = false;
else void start();
