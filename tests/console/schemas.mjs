// Avro, Protobuf and JSON Schema messages, under the page's security policy.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { input, run } from "./browser.mjs";

const { cases } = JSON.parse(await readFile(input.recording, "utf8"));
const hostile = JSON.parse(await readFile(new URL("../data/hostile_frames.json", import.meta.url), "utf8"));

/** Joins the parts of a text in hostile_frames.json. A part is a string, or a count and the parts to repeat. */
const expand = (parts) => parts.map((part) => (Array.isArray(part) ? expand(part.slice(1)).repeat(part[0]) : part)).join("");

await run(async ({ page, api, open, follow, see, click, fill, card, dialog }) => {
  await open("topics");
  await follow("t");
  await follow("Messages");
  await click("Open offset 1 of partition 0");
  await see(/Avro, schema \d+/, dialog);
  await see("9007199254740993", dialog);
  await page.keyboard.press("Escape");
  await click(`Open offset ${cases.findIndex(({ name }) => name === "unknown schema")} of partition 0`);
  await see("the registry has no schema 999", dialog);

  await api("POST", "groups/readers/offsets:commit", { topic: "t", offsets: [{ partition: 0, offset: 1 }] });
  await api("POST", "groups/readers/messages:dead-letter", { topic: "t", partition: 0, offset: 1 });
  await open("group", { group: "readers", tab: "dead-letters" });
  await see("Open an offset to see the message");
  await click("Open offset 1 of partition 0");
  await see("9007199254740993", dialog);

  await page.keyboard.press("Escape");

  // A key is found as it is shown.
  await fill("Key", "order-7");
  await click("Filter");
  await click("Redrive matching…");
  await see("1 dead letter", dialog);
  await page.keyboard.press("Escape");
  await open("topic", { topic: "t", tab: "search", key: "order-7" });
  await see(`${cases.length} found`);
  await open("topic", { topic: "t", tab: "trace", key: '"order-7"' });
  await card("Partition 0, offset 1").waitFor();

  const decode = async (base64) => (await import("/console/src/schemas.js")).decodeField("t", { base64 });
  for (const { name, frame, json, error } of cases) {
    const decoded = await page.evaluate(decode, frame);
    const description = `${name}: ${JSON.stringify(decoded).slice(0, 1000)}`;
    if (error) assert(decoded.error?.includes(error), description);
    else assert.deepEqual(decoded.json && JSON.parse(decoded.json), json, description);
  }

  // The id of a key can belong to another context than the same id of a value.
  const decodeKey = async (base64) => (await import("/console/src/schemas.js")).decodeField("t", { base64, isKey: true });
  const inContext = cases.find(({ name }) => name === "Avro in a context");
  assert.equal((await page.evaluate(decodeKey, inContext.frame)).json, '{"in_default_context":1}');

  const measure = async (base64) => {
    const { json, error } = await (await import("/console/src/schemas.js")).decodeField("t", { base64 });
    return { json_bytes: json?.length, error };
  };
  const mismatches = [];
  for (const [index, { name, data, json_bytes, error }] of hostile.cases.entries()) {
    const frame = Buffer.from(`\0\0\0\0\0${expand(data)}`, "latin1");
    frame.writeInt32BE(input.firstHostileId + index, 1);
    const result = await page.evaluate(measure, frame.toString("base64"));
    const isExpected = error ? result.error?.includes(error) : result.json_bytes === json_bytes;
    if (!isExpected) mismatches.push(`${name}: ${JSON.stringify(result).slice(0, 300)}`);
  }
  assert.deepEqual(mismatches, []);

  const fields = Array.from({ length: 5_000 }, (_, index) => `optional int32 f${index} = ${index + 1};`);
  const compile = async (schema) => (await import("/console/src/schemas/protobuf.js")).compile(schema);
  const wide = { definition: `message Wide { ${fields.join("")} }`, references: [] };
  await assert.rejects(page.evaluate(compile, wide), /too large for the console/);
});
