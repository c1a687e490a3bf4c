// Shows values as `util.inspect` of Node.js does, but on one line, for the node's log.

/** How many levels of nested objects are shown. */
const DEPTH_MAX = 4;
/** How many items of an array, a map or a set are shown. */
const ITEMS_MAX = 100;

/**
 * Joins the arguments of `console.log`. The first may have placeholders such as `%s`.
 * @param {unknown[]} values
 */
export function format(values) {
  const [first, ...rest] = values;
  if (typeof first !== "string" || rest.length === 0) return values.map(plain).join(" ");
  const filled = first.replace(/%[sdifjoOc%]/g, (placeholder) => {
    if (placeholder === "%%") return "%";
    return rest.length === 0 ? placeholder : fill(placeholder, rest.shift());
  });
  return [filled, ...rest.map(plain)].join(" ");
}

/**
 * Describes any value, without calling its getters.
 * @param {unknown} value
 */
export function inspect(value) {
  return show(value, []);
}

/** @param {unknown} value */
function plain(value) {
  if (typeof value === "string") return value;
  // Only an error that is logged by itself shows where it was thrown.
  const frames = value instanceof Error ? `${value.stack}`.match(/^ +at .*$/gm) : null;
  return [inspect(value), ...(frames ?? [])].join("\n");
}

/** @type {(placeholder: string, value: unknown) => string} */
function fill(placeholder, value) {
  if (placeholder === "%c") return "";
  if (placeholder === "%s") return plain(value);
  if (typeof value === "bigint" || typeof value === "symbol") return inspect(value);
  if (placeholder === "%j") return JSON.stringify(value);
  if (placeholder === "%d") return inspect(Number(value));
  if (placeholder === "%i") return inspect(parseInt(`${value}`));
  if (placeholder === "%f") return inspect(parseFloat(`${value}`));
  return inspect(value);
}

/**
 * @param {unknown} value
 * @param {object[]} parents The objects that contain `value`.
 * @returns {string}
 */
function show(value, parents) {
  if (typeof value === "string") return quote(value);
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return showFunction(value);
  if (typeof value !== "object" || value === null) return Object.is(value, -0) ? "-0" : String(value);
  if (parents.includes(value)) return "[Circular]";
  if (value instanceof Date) return Number.isNaN(value.getTime()) ? "Invalid Date" : value.toISOString();
  if (value instanceof RegExp) return String(value);
  const name = className(value);
  if (value instanceof URL || value instanceof URLSearchParams) return `${name} { ${quote(String(value))} }`;
  if ([Boolean, Number, String, BigInt].some((type) => value instanceof type)) {
    return `[${name}: ${inspect(value.valueOf())}]`;
  }
  if (parents.length > DEPTH_MAX) return `[${name}]`;
  const inner = [...parents, value];
  return showObject(value, name, (item) => show(item, inner));
}

/** @type {(value: object, name: string, showItem: (item: unknown) => string) => string} */
function showObject(value, name, showItem) {
  if (Array.isArray(value) || (ArrayBuffer.isView(value) && "length" in value)) {
    const array = /** @type {unknown[]} */ (value);
    return enclose(name === "Array" ? "" : `${name}(${array.length}) `, "[]", items(array, array.length, showItem));
  }
  if (value instanceof Set) return enclose(`${name}(${value.size}) `, "{}", items(value, value.size, showItem));
  if (value instanceof Map) {
    const entries = items(value, value.size, ([key, item]) => `${showItem(key)} => ${showItem(item)}`);
    return enclose(`${name}(${value.size}) `, "{}", entries);
  }
  if (name === "Headers" && Symbol.iterator in value) {
    return showObject(Object.fromEntries(/** @type {Iterable<string[]>} */ (value)), name, showItem);
  }
  if (value instanceof ArrayBuffer) return `${name} { byteLength: ${value.byteLength} }`;
  const fields = Reflect.ownKeys(value).flatMap((key) => {
    const property = Object.getOwnPropertyDescriptor(value, key);
    const isShown =
      value instanceof Error ? key === "cause" || (key !== "stack" && property?.enumerable) : property?.enumerable;
    if (!isShown) return [];
    const accessors = [property?.get && "Getter", property?.set && "Setter"].filter(Boolean).join("/");
    return [`${showKey(key)}: ${accessors ? `[${accessors}]` : showItem(property?.value)}`];
  });
  if (value instanceof Error) return fields.length ? enclose(`${value} `, "{}", fields) : String(value);
  return enclose(name === "Object" ? "" : `${name} `, "{}", fields);
}

/**
 * @template T
 * @param {Iterable<T>} all
 * @param {number} count
 * @param {(item: T) => string} showItem
 */
function items(all, count, showItem) {
  const shown = [];
  for (const item of all) {
    if (shown.length === ITEMS_MAX) break;
    shown.push(showItem(item));
  }
  const more = count - shown.length;
  return more > 0 ? [...shown, `... ${more} more item${more === 1 ? "" : "s"}`] : shown;
}

/** @type {(prefix: string, brackets: string, parts: string[]) => string} */
function enclose(prefix, brackets, parts) {
  return prefix + (parts.length === 0 ? brackets : `${brackets[0]} ${parts.join(", ")} ${brackets[1]}`);
}

/** @type {(value: object) => string} */
function className(value) {
  return Object.getPrototypeOf(value)?.constructor?.name || "Object";
}

/** @param {{ name: string }} value */
function showFunction(value) {
  if (/^class\b/.test(Function.prototype.toString.call(value))) return `[class ${value.name || "(anonymous)"}]`;
  return value.name ? `[${className(value)}: ${value.name}]` : `[${className(value)} (anonymous)]`;
}

/** @param {string | symbol} key */
function showKey(key) {
  if (typeof key === "symbol") return `[${String(key)}]`;
  return /^[a-z_]\w*$/i.test(key) ? key : quote(key);
}

/** Chooses a quotation mark that needs no escapes, if there is one. @param {string} text */
function quote(text) {
  const mark = ["'", '"', "`"].find((mark) => !text.includes(mark)) ?? "'";
  const escaped = JSON.stringify(text).slice(1, -1).replaceAll('\\"', '"');
  return mark + escaped.replaceAll(mark, `\\${mark}`) + mark;
}
