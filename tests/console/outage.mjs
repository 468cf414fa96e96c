// Kills the brokers of a three-zone cluster. The last one serves the console.

import assert from "node:assert/strict";
import { input, run } from "./browser.mjs";

await run(async ({ page, context, open, see, card }) => {
  const broker = (id) => page.getByRole("group", { name: `Broker ${id}` });
  const replicas = (id, counts) => broker(id).getByRole("img", { name: counts }).first().waitFor();
  await open("");
  await see("Cluster healthy");
  for (const zone of ["a", "b", "c"]) await see(`Zone ${zone}`, card("Cluster map"));
  await replicas(3, /Out of sync: 0, No leader: 0/);

  // The console recovers from an interruption without a reload.
  await context.setOffline(true);
  await see("This broker has not responded");
  await context.setOffline(false);
  await page.getByText("This broker has not responded").waitFor({ state: "detached" });

  process.kill(input.pids[2], "SIGKILL");
  await see("Cluster degraded");
  await see("2 of 3");
  await see(/^down$/, broker(3));
  await replicas(3, /Out of sync: [1-9]/);

  process.kill(input.pids[1], "SIGKILL");
  await see("Cluster unavailable");
  await replicas(1, /No leader: [1-9]/);
  await see("unknown", card("Throughput"));
  await see(/leaders unknown/, broker(2));

  process.kill(input.pids[0], "SIGKILL");
  await see("This broker has not responded");
  await see("Cluster unknown");
  await see("Showing data from", card("Cluster map"));
  assert.match(await page.getByRole("link", { name: "broker 2" }).getAttribute("href"), /^http:\/\/127\.0\.0\.1:\d+\//);
});
