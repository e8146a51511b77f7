import js from "@eslint/js";
import globals from "globals";
import typescript from "typescript-eslint";

export default [
  { ignores: ["**/.venv"] },
  js.configs.recommended,
  ...typescript.configs.recommended.map((config) => ({ ...config, files: ["**/*.{ts,mts,cts,tsx}"] })),
  {
    languageOptions: { globals: globals.node },
    rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error" },
  },
  // These declarations extend those of Socket.IO, and must repeat their types and type parameters.
  {
    files: ["**/node/*.d.ts"],
    rules: Object.fromEntries(
      [
        "no-empty-object-type",
        "no-explicit-any",
        "no-unsafe-declaration-merging",
        "no-unsafe-function-type",
        "no-unused-vars",
      ].map((rule) => [`@typescript-eslint/${rule}`, "off"]),
    ),
  },
  { files: ["**/*.js"], languageOptions: { sourceType: "commonjs" } },
  { files: ["**/example/page.mjs"], languageOptions: { globals: globals.browser } },
  // Some functions of these tests run in a page.
  {
    files: ["cluster-tests/**/*.mjs", "node/src/**/*.{js,mjs}"],
    languageOptions: { globals: globals.browser },
    rules: { "no-unused-vars": ["error", { argsIgnorePattern: "^_", varsIgnorePattern: "^_" }] },
  },
];
