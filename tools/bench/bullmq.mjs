// Adds BullMQ jobs for some time, waits until all are completed, and prints the jobs per second.
// Its last arguments are a server's URL and the time in milliseconds. With rediss://, Node finds the
// authority in NODE_EXTRA_CA_CERTS.

import { once } from "node:events";
import { Queue, Worker } from "bullmq";

const AT_ONCE = 50;

const [url, duration] = process.argv.slice(-2);
const queue = new Queue("jobs", { connection: { url }, defaultJobOptions: { removeOnComplete: true } });
const worker = new Worker("jobs", async () => {}, { connection: { url }, concurrency: AT_ONCE });
let [added, completed] = [0, 0];
worker.on("completed", () => completed++);

async function run(milliseconds) {
  const [begun, before] = [performance.now(), added];
  async function produce() {
    while (performance.now() - begun < milliseconds) await queue.add("job", { n: added++ });
  }
  await Promise.all(Array.from({ length: AT_ONCE }, produce));
  while (completed < added) await once(worker, "completed");
  return (1000 * (added - before)) / (performance.now() - begun);
}

// The first run loads the scripts, and lets Node compile the library.
await run(duration / 4);
console.log(String(await run(Number(duration))));
await Promise.all([worker.close(), queue.close()]);
