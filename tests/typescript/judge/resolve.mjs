// Hooks that let Node.js follow the imports that tsc accepts and leaves as they are, such as "./lib" and "@/lib".

/** @type {ReturnType<typeof import("./tsc.mjs").compile>} */
let imports;

/** @param {typeof imports} resolvedByTsc */
export function initialize(resolvedByTsc) {
  imports = resolvedByTsc;
}

/** @type {import("node:module").ResolveHook} */
export async function resolve(specifier, context, next) {
  const find = async (/** @type {string} */ name) => next(name, context);
  const found = await find(imports[`${context.parentURL} ${specifier}`] ?? specifier).catch((error) =>
    find(`${specifier}.js`).catch(() => Promise.reject(error)),
  );
  return found.url.endsWith(".json") ? { ...found, importAttributes: { type: "json" } } : found;
}
