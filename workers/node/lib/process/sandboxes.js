// Brings `register` into a sandbox that has its own module loader, as Jest does for each test file.
//
// Such a loader compiles modules with `vm.compileFunction`. A statement at the end of a module's source then runs in the
// sandbox, with the sandbox's `require`. Line numbers and source maps stay valid.
"use strict";

const { join } = require("node:path");
const vm = require("node:vm");
const { CLIENT_FILE } = require("./test-node");

/** @param {(file: string) => boolean} isReplaced whether `register` changes the exports of a file */
function hookSandboxes(isReplaced) {
  const packageFile = join(__dirname, "..", "..", "index.js");
  const [index, register, testNode] = [
    packageFile,
    join(__dirname, "..", "..", "register.js"),
    join(__dirname, "test-node.js"),
  ].map((file) => JSON.stringify(file));

  /** @param {string} file */
  function epilogueOf(file) {
    if (CLIENT_FILE.test(file)) return `require(${testNode}).ensureTestNode();`;
    if (file === packageFile) return `require(${register});`;
    if (!isReplaced(file)) return "";
    // While the package loads Socket.IO, it has no exports yet. Its own epilogue then does the work.
    return `if (require.cache[${index}]?.loaded !== false) require(${register}).intercept?.(module, __filename, () => {});`;
  }

  const { compileFunction } = vm;
  vm.compileFunction = (source, parameters, options) => {
    const isModule = options?.parsingContext && parameters?.includes("require");
    const epilogue = isModule ? epilogueOf(options.filename ?? "") : "";
    return compileFunction(epilogue ? `${source}\n;${epilogue}` : source, parameters, options);
  };
}

module.exports = { hookSandboxes };
