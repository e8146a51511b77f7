// The waiting functions of the common library, for the suites in this folder.

export * from "../../../workers/test/lib/until.mjs";
