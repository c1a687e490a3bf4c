// Starts the programs that the console's tests use: nodes, consoles and demos. They end with this process.
//
// console.rs sets the variables: PROGRAM is `replicator`, FOLDER is for its files, and PORTS lists free ports. PAGE may
// name a folder with another build of the page.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { openSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export const { PROGRAM, FOLDER, PAGE } = process.env;
const ports = process.env.PORTS.split(",");

const children = new Set();
process.on("exit", () => children.forEach((child) => child.kill("SIGINT")));

/** Starts `replicator`. Returns its standard output, and a function that stops it. */
function start(name, words) {
  const stdio = ["pipe", "pipe", openSync(join(FOLDER, `${name}.log`), "a")];
  const child = spawn(PROGRAM, words, { stdio, env: { ...process.env, TMPDIR: FOLDER } });
  const ended = once(child, "exit").then(() => children.delete(child));
  children.add(child);
  return { output: child.stdout, stop: (signal = "SIGINT") => child.kill(signal) && ended };
}

/** Returns the lines of `output` up to the first that matches `last`. */
function readUntil(output, last) {
  const { promise, resolve, reject } = Promise.withResolvers();
  const lines = [];
  const reader = createInterface({ input: output });
  reader.on("line", (line) => lines.push(line) && last.test(line) && resolve(lines.join("\n")));
  reader.on("close", () => reject(new Error(`the program has ended:\n${lines.join("\n")}`)));
  return promise;
}

/** Runs a program that lies beside `replicator`, and returns its standard output. Rejects unless it succeeds. */
export async function execute(program, words, variables = {}) {
  const { stdout } = await promisify(execFile)(join(dirname(PROGRAM), program), words, { cwd: FOLDER, env: { ...process.env, ...variables } });
  return stdout;
}

export const newNode = (name) => ({ name, address: `127.0.0.1:${ports.pop()}`, peerAddress: `127.0.0.1:${ports.pop()}` });

/** Starts a blank node, and gives it a function `stop`. `settings` are lines for its configuration file. */
export function startNode(node, peers, settings) {
  const file = join(FOLDER, `${node.name}.toml`);
  writeFileSync(file, settings);
  const addresses = [`--client-address=${node.address}`, `--peer-address=${node.peerAddress}`, ...peers.map((peer) => `--peer=${peer.name}=${peer.peerAddress}`)];
  const words = ["node", "--exit-with-stdin", `--config=${file}`, `--name=${node.name}`, `--data-dir=${join(FOLDER, node.name)}`, ...addresses];
  return Object.assign(node, { stop: start(node.name, words).stop });
}

/** Starts a console, and returns its `address` and a function `stop`. */
export async function startConsole(endpoint) {
  const { output, stop } = start("console", ["console", "--no-browser", `--endpoints=${endpoint}`, ...(PAGE ? [`--page=${PAGE}`] : [])]);
  return { address: (await readUntil(output, /http:/)).match(/http:\S+/)[0], stop };
}

/** Starts a demo of the chat. Returns its console's `address`, its `endpoints` and a function `stop`. */
export async function startDemo(...flags) {
  const { output, stop } = start("demo", ["demo", ...flags]);
  const printed = await readUntil(output, /^The console/);
  return { address: printed.match(/^The console.*(http:\S+)/m)[1], endpoints: printed.match(/REPLICATOR_ENDPOINTS=(\S+)/)[1], stop };
}
