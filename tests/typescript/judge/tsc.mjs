// Compiles the judge's programs with tsc. All share one process, so that declarations are parsed only once.

import { createRequire } from "node:module";
import path from "node:path";
import { pathToFileURL } from "node:url";

/** @type {typeof import("../../tools/node_modules/typescript/lib/typescript.js")} */
const ts = createRequire(new URL("../../tools/", import.meta.url))("typescript");

/** The code of tsc's error for an import of JavaScript that has no declarations. */
const UNTYPED_IMPORT = 7016;
/** The files that tsc has parsed, by their paths. */
const parsed = new Map();

/**
 * Checks `main.ts` of a folder and its imports, and writes their JavaScript beside them.
 * @param {string} folder
 * @returns {Record<string, string>} The URLs of the program's own files, by "IMPORTER'S URL SPECIFIER".
 */
export function compile(folder) {
  const { options, fileNames, errors } = readConfig(folder);
  const host = ts.createCompilerHost(options);
  const parse = host.getSourceFile;
  host.jsDocParsingMode = ts.JSDocParsingMode.ParseForTypeErrors;
  host.getSourceFile = (file, ...rest) => {
    if (!parsed.has(file)) parsed.set(file, parse(file, ...rest));
    return parsed.get(file);
  };
  const program = ts.createProgram([path.join(folder, "main.ts"), ...fileNames], options, host);
  const own = program.getSourceFiles().filter(({ fileName }) => fileName.startsWith(folder));
  const found = own.flatMap((file) => [
    ...program.getSyntacticDiagnostics(file),
    ...program.getSemanticDiagnostics(file),
  ]);
  const problems = [...errors, ...found].filter(({ code }) => code !== UNTYPED_IMPORT);
  if (problems.length > 0) throw new Error(`tsc refuses it:\n${ts.formatDiagnostics(problems, host)}`);
  /** @type {Record<string, string>} */
  const imports = {};
  for (const file of own.filter(({ fileName }) => /\.[cm]?tsx?$/.test(fileName))) {
    program.emit(file);
    for (const { fileName: specifier } of ts.preProcessFile(file.text).importedFiles) {
      const target = ts.resolveModuleName(specifier, file.fileName, options, host).resolvedModule;
      if (!target || target.isExternalLibraryImport) continue;
      imports[`${outputUrl(file.fileName)} ${specifier}`] = outputUrl(target.resolvedFileName);
    }
  }
  return imports;
}

/** @param {string} folder */
function readConfig(folder) {
  const file = ts.readJsonConfigFile(path.join(folder, "tsconfig.json"), ts.sys.readFile);
  const config = ts.parseJsonSourceFileConfigFileContent(file, ts.sys, folder);
  const defaults = {
    module: ts.ModuleKind.Preserve,
    lib: ["lib.esnext.d.ts", "lib.webworker.d.ts", "lib.webworker.iterable.d.ts"],
  };
  // Node.js has no decorators, which tsc leaves as they are only for the target ESNext.
  const target = Math.min(config.options.target ?? Infinity, ts.ScriptTarget.ES2024);
  // The declarations of packages would take most of tsc's time.
  const unchecked = folder.match(/packages[^/]*$/) && { noCheck: true, noResolve: true };
  return { ...config, options: { ...defaults, ...config.options, ...unchecked, target, types: [], noEmit: false } };
}

/** Returns the URL of the JavaScript that stands for a file. @param {string} file */
function outputUrl(file) {
  return pathToFileURL(file.replace(/(?:\.d)?\.([cm]?)tsx?$/, ".$1js")).href;
}
