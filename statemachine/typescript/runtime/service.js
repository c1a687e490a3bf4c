// `service()`: checks the definition, describes it for clients, and passes it to the engine.

import { declareLoggedIn } from "./admission.js";
import { createContext } from "./context.js";
import { engine } from "./engine.js";
import { Refusal, checkName, checkOptions } from "./errors.js";
import { Declaration, query, takeSchedules } from "./functions.js";
import { declareRoutes, routeSettings } from "./routes.js";
import { asType, isRequired, schemaOf, t } from "./types.js";

/** @typedef {import("./types.js").Type} Type */
/** @typedef {import("./types.js").Schema} Schema */
/** @typedef {import("replicator").Definition<import("replicator").Methods>} Definition */

const OPTIONS =
  "app version methods timers workflows webhooks routes events accounts web init topics fitForLog loggedIn connected disconnected";
/** The names of the methods that nodes call for `topics` and `loggedIn`. */
const [TOPICS, LOGGED_IN] = ["may_subscribe", "logged_in"];

/** @type {Definition | undefined} */
export let declared;
/** @type {Type | undefined} */
let configurationType;
/** @type {unknown} */
export let settings;

/** @type {(fields: Record<string, Type>) => () => unknown} */
export function configuration(fields) {
  if (configurationType) throw new TypeError("a service has only one configuration()");
  configurationType = t.object(fields);
  return () => {
    if (!settings) throw new TypeError("only methods, timers and `init` can read the configuration");
    return settings;
  };
}

/**
 * Reads the cluster's configuration, and runs `init`. The engine calls this once in each version of the module.
 * @param {string} text
 */
export async function begin(text) {
  const json = text.trim() || "{}";
  if (configurationType) {
    settings = Object.freeze(configurationType.parse(json, "configuration"));
    checkOptions("the configuration", JSON.parse(json), Object.keys(configurationType.description.fields ?? {}));
  } else if (!/^\{\s*\}$/.test(json)) {
    throw new TypeError("the cluster has a configuration: declare it with configuration()");
  }
  await declared?.init?.();
}

/** @type {(definition: Definition) => Definition} */
export function service(definition) {
  if (declared) throw new TypeError("a script declares only one service()");
  checkOptions("service()", definition, OPTIONS.split(" "));
  const { app, version = "0.1.0", web = null } = definition;
  if (typeof app !== "string" || !/^[a-z0-9._-]{1,64}$/.test(app)) {
    throw new TypeError("`app` must have 1 to 64 of the characters a-z 0-9 - _ .");
  }
  if (typeof version !== "string" || !/^[!-~]{1,64}$/.test(version)) {
    throw new TypeError("`version` must be a string of 1 to 64 ASCII characters, without spaces");
  }
  if (typeof definition.accounts === "string" && definition.accounts !== "numbered") {
    throw new TypeError('`accounts` must be "numbered", true or false');
  }
  const accounts = definition.accounts === "numbered" ? "numbered" : definition.accounts ? "named" : null;
  const called = calledFunctions(definition);
  const timers = namedFunctions("timers", definition.timers, ["timer", "answer"]);
  const events = eventTypes(definition.events ?? []);
  if (events.size > 0 && !definition.topics) {
    const remedy = 'If all are public, add `topics: () => true` to service(). See "Private events" in the changelog';
    throw new TypeError(`a service with events must say who may get them. ${remedy}`);
  }
  const description = { app, version, ...describe(called, events, definition), language: "typescript" };
  const plain = createContext(new Map(timers.map(([name, timer]) => [timer, name])), events);
  const workflows = namedFunctions("workflows", definition.workflows, ["workflow"]);
  const { functions = [], cx = plain } = engine.declareWorkflows?.(workflows, plain) ?? {};
  const routes = definition.routes && routeSettings(definition.routes);
  const routeMethods = namedFunctions("routes.methods", definition.routes?.methods, ["request", "query"]);
  const internal = routeMethods.filter((method) => !isAmong(method, called));
  if (definition.routes) functions.push(["$routes", declareRoutes(definition.routes, cx)]);
  const [fit_for_log, schedules] = [definition.fitForLog, takeSchedules(timers)];
  const route_methods = describe(routeMethods, new Map(), definition);
  /** @type {(named: [string, Declaration][], isInternal: boolean) => import("./engine.js").Declared[]} */
  const forEngine = (named, isInternal) => named.map(([name, declaration]) => ({ ...declaration, name, isInternal }));
  engine.declare(
    JSON.stringify({ app, version, web, accounts, routes, route_methods, fit_for_log, schedules, interface: description }),
    [...forEngine([...called, ...timers, ...functions], false), ...forEngine(internal, true)],
    cx,
    Refusal,
  );
  declared = definition;
  return definition;
}

/** @type {(option: string, given: object | undefined, kinds: string[]) => [string, Declaration][]} */
function namedFunctions(option, given, kinds) {
  return Object.entries(given ?? {}).map(([name, declaration]) => {
    checkName("a method or a timer", name);
    if (!(declaration instanceof Declaration && kinds.includes(declaration.kind))) {
      const makers = kinds.map((kind) => (kind === "answer" ? "onAnswer()" : `${kind}()`));
      throw new TypeError(`${option}.${name} must be made by ${makers.join(" or ")}`);
    }
    // Unlike an assignment, this accepts a frozen declaration.
    Reflect.set(declaration, "name", name);
    return [name, declaration];
  });
}

/**
 * Returns the functions that clients and nodes call, with their names.
 * @type {(definition: Definition) => [string, Declaration][]}
 */
function calledFunctions({ methods, webhooks, topics, loggedIn, connected, disconnected }) {
  const functions = [
    ...namedFunctions("methods", methods, ["request", "query"]),
    ...namedFunctions("webhooks", webhooks, ["webhook"]),
  ];
  if (topics) {
    /** @type {(cx: object, args: {topic: string}) => unknown} */
    const run = (cx, { topic }) => topics(/** @type {import("replicator").QueryContext} */ (cx), topic);
    functions.push([TOPICS, query({ topic: t.string }, t.boolean, run).doc("Whether the user may subscribe.")]);
  }
  if (loggedIn) functions.push([LOGGED_IN, declareLoggedIn(loggedIn)]);
  const twice = functions.find(([name], at) => functions.findIndex(([other]) => other === name) !== at);
  if (twice) throw new TypeError(`two of the service's methods and webhooks are named ${twice[0]}`);
  for (const [role, run] of Object.entries({ connected, disconnected })) {
    if (run) functions.push([role, new Declaration(role, {}, t.void, run)]);
  }
  return functions;
}

/**
 * Whether clients can call a method of the routes too. Throws if another function has its name.
 * @type {(method: [string, Declaration], called: [string, Declaration][]) => boolean}
 */
function isAmong([name, declaration], called) {
  const [, namesake] = called.find(([other]) => other === name) ?? [];
  if (namesake && namesake !== declaration) throw new TypeError(`two of the service's methods are named ${name}`);
  return namesake !== undefined;
}

/** @type {(types: unknown[]) => Map<string | undefined, Type>} */
function eventTypes(types) {
  const events = new Map(types.map(asType).map((type) => [type.description.name, type]));
  if (events.has(undefined)) throw new TypeError('an event needs a name, as in t.object("Changed", {…})');
  return events;
}

/**
 * Returns the interface for clients (docs/reference/guest-abi.md).
 * @type {(called: [string, Declaration][], events: Map<string | undefined, Type>, definition: Definition) => object}
 */
function describe(called, events, { topics, loggedIn }) {
  /** @type {Map<string, Schema>} */
  const named = new Map();
  const methods = called.filter(([, { kind }]) => kind === "request" || kind === "query");
  const webhooks = called.filter(([, { kind }]) => kind === "webhook");
  return {
    methods: methods.map(([name, { kind, text, args, returns, refusal }]) => ({
      name,
      kind,
      doc: text,
      arguments: Object.entries(args.description.fields ?? {}).map(([name, type]) => {
        checkName("an argument", name);
        return { name, schema: schemaOf(type, named), required: isRequired(type) };
      }),
      returns: schemaOf(returns, named),
      fails: schemaOf(refusal, named),
    })),
    events: [...events].map(([name, type]) => ({ name, schema: schemaOf(type, named) })),
    webhooks: webhooks.map(([name, { role }]) => ({ name, unsigned: role === "unsigned_webhook" })),
    // This tells nodes to send webhooks by the method `$routes`. A node of 0.8 would log each request to a path in it.
    routes: webhooks.length > 0 ? {} : undefined,
    topics: topics && TOPICS,
    logged_in: loggedIn && LOGGED_IN,
    $defs: Object.fromEntries(named),
  };
}
