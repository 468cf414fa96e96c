// A topic with 10,000 partitions.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, click }) => {
  const publish = (payload) =>
    api("POST", "topics/wide/messages:publish", { messages: [{ partition: 9999, payload }] });
  const assertSmall = async () => assert((await page.locator("*").count()) < 2_000, "the page has too many elements");
  await api("POST", "topics", { name: "wide", partitions: 10_000 });
  // This topic is on the second page of the placement.
  await api("POST", "topics", { name: "z" });
  await until("all partitions", async () =>
    (await api("GET", "topics/wide")).partition_states.every((it) => !it.error),
  );
  await publish("the first message");

  await open("");
  await page.locator(".core canvas").first().waitFor();
  const labels = await page.locator(".core canvas").evaluateAll((all) => all.map((canvas) => canvas.ariaLabel));
  assert.equal(
    labels.reduce((total, label) => total + Number(label.match(/Leader: (\d+)/)[1]), 0),
    10_001,
  );
  await assertSmall();

  await page
    .locator(".core canvas")
    .first()
    .click({ position: { x: 1, y: 1 } });
  await see("1–50 of 10,000");
  await assertSmall();
  await click("Last");
  await follow("9999");
  await see("the first message");
  await follow("Live tail");
  await see("Waiting for new messages");
  await publish("the second message");
  await see("the second message");

  await api("POST", "groups/readers/offsets:reset", { topic: "wide", to: "latest" });
  await open("group", { group: "readers" });
  await see("1–50 of 10,000");
  await follow("Reset offsets");
  await click("Preview");
  await see("2 messages to read again and 0 to skip, in 10,000 partitions");
  await assertSmall();
});
