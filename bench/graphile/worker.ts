// This program works off a backlog with graphile-worker, for peers.go. Its arguments are the number of jobs, the
// concurrency, the milliseconds per job and the payload. It prints "ready" when the jobs are stored, and starts on a line of
// input. It then prints "first" at the first job, and "done" when the last completion is committed.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { Logger, makeWorkerUtils, run } from "graphile-worker";

const [jobs, concurrentJobs, takes] = process.argv.slice(2, 5).map(Number);
const payload = process.argv[5];
const schema = "bench_graphile";

// The queue size and the delays are those of "Performance" in its manual.
const preset: GraphileConfig.Preset = {
  worker: {
    connectionString: process.env.SETTLE_POSTGRES_DSN,
    schema,
    concurrentJobs,
    maxPoolSize: 16,
    localQueue: { size: Math.max(500, concurrentJobs) },
    completeJobBatchDelay: 0,
    failJobBatchDelay: 0,
    logger: new Logger(() => () => {}),
  },
};

const utils = await makeWorkerUtils({ preset });
await utils.migrate();
await utils.withPgClient(async (client) => {
  await client.query(`TRUNCATE ${schema}._private_jobs`);
  await client.query(`SELECT count(*) FROM ${schema}.add_jobs(ARRAY(
    SELECT ('bench', $1::json, NULL, NULL, NULL, NULL, NULL, NULL)::${schema}.job_spec FROM generate_series(1, $2)))`, [payload, jobs]);
  await client.query(`VACUUM ANALYZE ${schema}._private_jobs`);
  await client.query("CHECKPOINT");
});
await utils.release();
console.log("ready");
await once(process.stdin, "data");

const all = Promise.withResolvers<void>();
let started = 0;
let finished = 0;
async function bench(): Promise<void> {
  if (started++ === 0) console.log("first");
  if (takes > 0) await sleep(takes);
  if (++finished === jobs) all.resolve();
}
const runner = await run({ preset, taskList: { bench }, noHandleSignals: true, crontab: "" });
await all.promise;
await runner.stop();
console.log("done");
