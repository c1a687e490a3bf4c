// Prints how many seats are free, now and after each change.
import { Hall } from "./index.js";

declare const process: { argv: string[] };

new Hall(process.argv[2] ?? "").free.watch((free) => console.log(String(free)));
