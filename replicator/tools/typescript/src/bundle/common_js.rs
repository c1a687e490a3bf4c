//! Turns CommonJS into ES modules, the only kind that the engine loads.
//!
//! A file becomes a *wrapper*, whose function `$load` runs the file once and returns its exports. So a file runs when it
//! is first required, as in Node.js. ES modules import a *facade*, which calls `$load` and exports the result by names.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Module, Target};

/// Returns the wrapper of a file. `required` has the result for each specifier in it, or why there is none.
pub(super) fn wrapper(name: String, script: &str, required: &BTreeMap<&str, Result<Target, String>>) -> Module {
    let (mut head, mut cases, mut imports) = (String::new(), String::new(), BTreeMap::new());
    for (number, (specifier, target)) in required.iter().enumerate() {
        let action = match target {
            Ok(target) => {
                head += &format!("import * as $required{number} from \"{number}\"; ");
                imports.insert(number.to_string(), target.name.clone());
                format!("return $required{number}{}", if target.is_common_js { ".$load()" } else { "" })
            }
            Err(reason) => format!("throw new Error({})", Value::from(reason.as_str())),
        };
        cases += &format!("case {}: {action}; ", Value::from(*specifier));
    }
    let script = script.strip_prefix("#!").map_or_else(|| script.to_owned(), |rest| format!("//{rest}"));
    // The file begins in the first line, so that its lines keep their numbers.
    let source = format!(
        "{head}function $run(module, exports, require) {{ (function () {{ {script}
}}).call(this); }}
function $require(specifier) {{
  switch (specifier) {{ {cases}}}
  throw new Error(`can't require ${{specifier}}: only names that stand in the source are bundled`);
}}
var $module, global;
export function $load() {{
  if (!$module) {{
    [$module, global] = [{{ exports: {{}} }}, globalThis];
    $run.call($module.exports, $module, $module.exports, $require);
  }}
  return $module.exports;
}}"
    );
    Module { name, source, imports }
}

/// Returns the name of the facade of a wrapper.
pub(super) fn facade_name(wrapper: &str) -> String {
    format!("{wrapper}?import")
}

/// Returns the facade of a wrapper, which has a default export and `names`.
pub(super) fn facade(wrapper: &str, names: &BTreeSet<String>) -> Module {
    let mut source = "import { $load } from \"wrapper\";
const all = $load();
export default all?.__esModule && \"default\" in all ? all.default : all;
"
    .to_owned();
    for (number, name) in names.iter().filter(|name| *name != "default").enumerate() {
        let name = Value::from(name.as_str());
        source += &format!("const one{number} = all?.[{name}]; export {{ one{number} as {name} }};\n");
    }
    Module { name: facade_name(wrapper), source, imports: [("wrapper".to_owned(), wrapper.to_owned())].into() }
}
