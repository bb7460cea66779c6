// Reads the requests of a scene, and prints the answers.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { inspect } from "node:util";

export const url = process.env.DATABASE_URL;
export const mode = process.argv[2];
/** Loads a package that is installed in the working directory. */
export const load = createRequire(`${process.cwd()}/`);

const TYPES = {
  int: Number,
  float: Number,
  bool: (text) => text === "true",
  null: () => null,
  bytes: (text) => Buffer.from(text, "hex"),
  time: (text) => new Date(text),
  ints: (text) => text.split(",").map(Number),
  texts: (text) => text.split(","),
};

export function values(parameters) {
  return parameters.map((parameter) => {
    const [, type, text] = parameter.match(/^(\w+):(.*)$/);
    return (TYPES[type] ?? String)(text);
  });
}

export async function serve(actions) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [action, ...fields] = line.split("\t");
    try {
      console.log(inspect(await actions[action](...fields), { depth: null }).replaceAll("\n", ""));
    } catch (error) {
      if (!error.severity) throw error;
      console.log("error", error.code, error.message, error.position);
    }
  }
}
