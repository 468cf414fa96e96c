// Starts and cancels a rebalance of four brokers, whose copy rate is too low for it to finish.

import { randomBytes } from "node:crypto";
import { input, run, until } from "./browser.mjs";

await run(async ({ send, open, follow, see, click, dialog }) => {
  // A copy sends its first read before the rate applies, so each partition needs several.
  const payload = randomBytes(100_000).toString("hex");
  for (let index = 0; index < 48; index++) {
    const body = { messages: [{ partition: index % 4, payload }] };
    await until("a publish", async () => (await send("POST", `topics/${input.topic}/messages:publish`, body)).ok());
  }

  await open("cluster", { tab: "rebalance" });
  await click("Preview a rebalance");
  await see(/Moving \d+ replicas?/);
  await click("Start rebalance…");
  await click("Start rebalance", dialog);
  await see("Replicas moved");
  await follow("Overview");
  await see(/is running: \d+ of [1-9]\d* replicas moved/);
  await follow("rebalance");
  await click("Cancel rebalance…");
  await click("Cancel rebalance", dialog);
  await see("Automatic rebalancing is suspended");
});
