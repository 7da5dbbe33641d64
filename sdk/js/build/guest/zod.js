// Compiles the schemas of payloads with zod's own compiler. It leaves out each part that can call the project's code.
// zod's parser still reports all issues.
import { handlers } from "../../src/handler.js";
import { engine } from "./job.js";
import { compilePattern } from "./warm.js";

/** Not `union`: after a wrong rejection it would take its next option, and not ask the parser. */
const PLAIN = "string number boolean null enum literal any unknown never object array tuple optional nullable";
/** The members of a definition that hold other schemas, besides `shape`. */
const PARTS = "catchall element items rest options innerType in out left right keyType valueType".split(" ");
/** A schema can contain itself, and the compiler repeats a shared part at each use. */
const PARTS_MAX = 500;
const INVALID = Symbol.for("zod.compile.invalid");

/** By the `version` object of each copy of zod. ../zod.js fills it. @type {Map<object, (schema: object) => Function>} */
const compilers = new Map();
Object.assign(engine, { compilers });
/** Other uses of a schema stay as they are, because invalid input is read twice, and may have getters. */
let isPayload = false;
const seen = new Set();

/** @type {(schema: any) => any[]} A getter in a shape is not called, and gives `undefined`. */
function partsOf({ _zod: { def } }) {
  /** @type {any} */
  const { value, get } = Object.getOwnPropertyDescriptor(def, "shape") ?? { value: {} };
  const shape = value ?? get.raw ?? { unknown: undefined };
  const fields = Reflect.ownKeys(shape).map((key) => Object.getOwnPropertyDescriptor(shape, key)?.value);
  return [...fields, ...PARTS.flatMap((name) => def[name] ?? [])];
}

/** @type {(schemaOrCheck: any) => boolean} A project can define its own types. */
const isOfZod = (one) => one?._zod?.traits && [...one._zod.traits].every((name) => /^[$_]?Zod/.test(name));

/** @type {(schemaOrCheck: any) => boolean} */
function isBuiltIn(one) {
  const { def } = one._zod;
  if (def.pattern) compilePattern(def.pattern.source, def.pattern.flags);
  const mayCall = def.fn || def.tx || def.coerce || def.schema || (def.check && "shape" in def);
  // The compiler tests these with a pattern, which takes quadratic time or stops at a line break.
  const differs = def.format === "ends_with" || def.position !== undefined;
  return !mayCall && !differs && def.check !== "custom" && isOfZod(one);
}

/** @type {(schema: any) => boolean} Compiled checks assume the type of their value. */
function isPlain(schema) {
  const { type, checks = [] } = schema._zod.def;
  const types = checks.length > 0 ? ["string", "number", "array"] : PLAIN.split(" ");
  return compilers.has(schema._zod.version) && types.includes(type) && [schema, ...checks].every(isBuiltIn);
}

/** @type {(schema: any) => any[] | undefined} With all parts, if zod can inspect them without the project's code. */
function unfold(schema) {
  const all = [schema];
  for (const one of all) {
    if (!isOfZod(one) || one._zod.def.type === "lazy" || all.push(...partsOf(one)) > PARTS_MAX) return undefined;
  }
  return all;
}

/** @param {any} schema That of an object. It makes its tables at the first parse, before it reads a field. */
function beginParse(schema) {
  const stop = () => {
    throw INVALID;
  };
  try {
    schema._zod.parse({ value: new Proxy({}, { get: stop, has: stop }), issues: [] }, {});
  } catch {
    // No part has run.
  }
}

/** @param {any} schema */
function compile(schema) {
  const compiler = compilers.get(schema?._zod?.version);
  if (!compiler || seen.has(schema)) return;
  seen.add(schema);
  const all = unfold(schema);
  if (!all?.every(isPlain)) {
    if (all && schema._zod.def.type === "object") beginParse(schema);
    return partsOf(schema).forEach(compile);
  }
  const [parse, { run }] = [compiler(schema), schema._zod];
  schema._zod.run = (/** @type {{ value: unknown }} */ result, /** @type {object} */ context) => {
    const value = isPayload ? parse(result.value) : INVALID;
    if (value === INVALID) return run(result, context);
    result.value = value;
    return result;
  };
}

export function compileSchemas() {
  for (const handler of handlers) {
    const schema = /** @type {any} */ (handler.parser);
    if (compilers.size === 0 || !compilers.has(schema?._zod?.version)) continue;
    try {
      compile(schema);
    } catch {
      // The compiler refuses some schemas.
    }
    const validate = (/** @type {unknown} */ json) => {
      isPayload = true;
      const validated = schema["~standard"].validate(json);
      isPayload = false;
      return validated;
    };
    handler.parser = { "~standard": { ...schema["~standard"], validate } };
  }
}
