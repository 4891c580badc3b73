// The scripts of a folder are joined into one script of a page, so each may use the top-level names of the others.

import { readFileSync, readdirSync } from "node:fs";
import js from "@eslint/js";
import { Linter } from "eslint";
import globals from "globals";

const FOLDERS = ["src/ostraka/dashboard/pages", "src/ostraka/labs/course", "src/ostraka/labs/page", "src/ostraka/simulation/tools/viewer"];

function sharedNames(folder) {
  const scripts = readdirSync(folder).filter((name) => name.endsWith(".js"));
  const joined = scripts.map((name) => readFileSync(`${folder}/${name}`, "utf8")).join("\n");
  const linter = new Linter();
  const [error] = linter.verify(joined, { languageOptions: { sourceType: "script" } }).filter((each) => each.fatal);
  if (error) throw new Error(`the joined scripts of ${folder}: ${error.message}`);
  const declared = linter.getSourceCode().scopeManager.globalScope.variables.filter((each) => each.defs.length);
  return Object.fromEntries(declared.map(({ name, defs }) => [name, defs[0].kind === "let" ? "writable" : "readonly"]));
}

const pages = FOLDERS.map((folder) => ({
  files: [`${folder}/*.js`],
  languageOptions: { sourceType: "script", globals: { ...globals.browser, ...sharedNames(folder) } },
  rules: {
    ...js.configs.recommended.rules,
    "no-control-regex": "off", // The dashboard looks for control characters in values.
    "no-redeclare": ["error", { builtinGlobals: false }],
    "no-unused-vars": ["error", { vars: "local" }],
  },
}));

const examples = {
  files: ["examples/**/*.js"],
  languageOptions: { globals: globals.nodeBuiltin },
  rules: js.configs.recommended.rules,
};

export default [...pages, examples];
