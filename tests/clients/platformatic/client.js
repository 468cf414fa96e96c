// Test driver for @platformatic/kafka. See `tests/clients/README.md` for the shared command-line interface.

import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { setTimeout as pause } from 'node:timers/promises'
import { inspect } from 'node:util'
import { Admin, Consumer, Producer, compatibilityPartitioner, findErrorBy } from '@platformatic/kafka'

const TOPIC_RESOURCE = 2

const emit = message => process.stdout.write(JSON.stringify(message) + '\n')

function fail(error) {
  process.stderr.write(`${inspect(error, { depth: 6, maxArrayLength: 3 })}\n`)
  process.exit(1)
}

// Two idempotent producers share the keys, so each must get its own producer id. Sends one key at a time, because
// the client retries all partitions of a request on the new leader of the first one.
async function produce(options, topic, prefix, codecs, count, pauseMs) {
  // The default partitioner keeps the sign bit of murmur2, so no other client agrees with it.
  const settings = { ...options, idempotent: true, partitioner: compatibilityPartitioner }
  const producers = [0, 1].map(() => new Producer(settings))
  const identities = await Promise.all(producers.map(producer => producer.initIdempotentProducer({})))
  if (identities[0].producerId === identities[1].producerId) throw new Error('both producers have the same id')
  const batchSize = pauseMs > 0 ? 50 : 100
  for (const codec of codecs.split(',')) {
    const send = (index, messages) => producers[index % 2].send({ messages, compression: codec })
    const headers = new Map([[Buffer.from('codec'), Buffer.from(codec)]])
    const record = (key, value) => ({ topic, key: Buffer.from(key), value: value && Buffer.from(value), headers })
    for (let first = 0; first < count; first += batchSize) {
      const end = Math.min(first + batchSize, count)
      for (let key = first; key < Math.min(first + 10, end); key++) {
        const messages = []
        for (let number = key; number < end; number += 10) {
          messages.push(record(`${prefix}-${number % 10}`, `${prefix} ${codec} ${number} ${'x'.repeat(100)}`))
        }
        await send(key, messages)
      }
      await pause(pauseMs * (end - first))
    }
    await send(0, [record(`${prefix}-${codec}`, undefined)])
  }
  await Promise.all(producers.map(producer => producer.close()))
  emit({ response: null })
}

// Returns each partition's first offset at or after a time, or -1.
async function offsetsAt(admin, topic, timeMs) {
  const metadata = await admin.metadata({ topics: [topic], forceUpdate: true })
  const partitions = metadata.topics.get(topic).partitions.map((_, partitionIndex) => ({ partitionIndex, timestamp: BigInt(timeMs) }))
  const listed = await admin.listOffsets({ topics: [{ name: topic, partitions }] })
  const found = listed.flatMap(item => item.partitions).sort((item, other) => item.partitionIndex - other.partitionIndex)
  return found.map(item => item.offset)
}

async function startOptions(options, topic, fromMs) {
  if (fromMs === 0) return { mode: 'committed', fallbackMode: 'earliest' }
  const admin = new Admin(options)
  const [starts, ends] = [await offsetsAt(admin, topic, fromMs), await offsetsAt(admin, topic, -1)]
  await admin.close()
  return { mode: 'manual', offsets: starts.map((offset, partition) => ({ topic, partition, offset: offset < 0 ? ends[partition] : offset })) }
}

async function consume(options, topic, group, fromMs) {
  // The stream interface needs a group.
  const groupId = group === '-' ? `alone-${process.pid}-${Date.now()}` : group
  const timeouts = { sessionTimeout: 10000, rebalanceTimeout: 20000, heartbeatInterval: 500, maxWaitTime: 200 }
  const consumer = new Consumer({ ...options, ...timeouts, groupId, autocommit: group !== '-' })
  // While a leader moves, the client can fetch a partition from both brokers at once, and delivers both responses.
  const lastOffsets = new Map()
  consumer.on('consumer:group:join', ({ assignments }) => {
    lastOffsets.clear()
    emit({ assigned: assignments.flatMap(item => item.partitions) })
  })
  consumer.on('consumer:group:rebalance', () => emit({ assigned: [] }))
  consumer.on('error', fail)
  const stream = await consumer.consume({ topics: [topic], ...(await startOptions(options, topic, fromMs)) })
  stream.on('error', fail)
  stream.on('data', item => {
    if (item.offset <= lastOffsets.get(item.partition)) return
    lastOffsets.set(item.partition, item.offset)
    const headers = Object.fromEntries([...item.headers].map(([name, value]) => [name.toString(), value.toString()]))
    const position = [item.partition, Number(item.offset), Number(item.timestamp)]
    emit({ records: [[...position, item.key.toString(), item.value?.toString() ?? null, headers]] })
  })
  await once(process.stdin.resume(), 'end')
  try {
    await consumer.close(true)
  } catch (error) {
    // The client does not repeat its LeaveGroup request if the coordinator has just moved. The session then expires.
    if (!findErrorBy(error, 'apiId', 'NOT_COORDINATOR')) throw error
    process.stdout.write('', () => process.exit(0))
  }
}

function adminCalls(options, admin) {
  const configs = words => words.map(word => word.split('=')).map(([name, value]) => ({ name, value }))
  const resource = topic => ({ resourceType: TOPIC_RESOURCE, resourceName: topic })
  return {
    create: async (topic, partitions, ...words) => {
      await admin.createTopics({ topics: [topic], partitions: Number(partitions), replicas: -1, configs: configs(words) })
    },
    delete: topic => admin.deleteTopics({ topics: [topic] }),
    groups: async () => [...(await admin.listGroups()).keys()],
    'describe-group': async group => (await admin.describeGroups({ groups: [group] })).get(group).members.size,
    'delete-group': async group => {
      await admin.deleteGroups({ groups: [group] })
    },
    offsets: async (topic, timeMs) => (await offsetsAt(admin, topic, timeMs)).map(offset => (offset < 0 ? null : Number(offset))),
    'delete-records': async (topic, partition, offset) => {
      const partitions = [{ partition: Number(partition), offset: BigInt(offset) }]
      const [deleted] = await admin.deleteRecords({ topics: [{ name: topic, partitions }] })
      return Number(deleted.partitions[0].lowWatermark)
    },
    'add-partitions': (topic, count) => admin.createPartitions({ topics: [{ name: topic, count: Number(count), assignments: null }] }),
    configure: (topic, word) => {
      const changes = configs([word]).map(config => ({ ...config, configOperation: 0 }))
      return admin.incrementalAlterConfigs({ resources: [{ ...resource(topic), configs: changes }] })
    },
    config: async (topic, name) => {
      const [described] = await admin.describeConfigs({ resources: [{ ...resource(topic), configurationKeys: [name] }] })
      return described.configs[0].value
    },
    publish: async (topic, length) => {
      const producer = new Producer(options)
      try {
        await producer.send({ messages: [{ topic, value: Buffer.alloc(Number(length), 'x') }] })
      } finally {
        await producer.close()
      }
    },
  }
}

async function administer(options) {
  // The client retries requests for unknown topics. Limit the retries to a few seconds.
  const admin = new Admin({ ...options, retries: 3 })
  const calls = adminCalls(options, admin)
  for await (const line of createInterface({ input: process.stdin })) {
    const [call, ...words] = line.split(' ')
    try {
      emit({ response: (await calls[call](...words)) ?? null })
    } catch (error) {
      const rejection = findErrorBy(error, 'code', 'PLT_KFK_PROTOCOL')
      if (!rejection) throw error
      emit({ error: rejection.apiCode })
    }
  }
  await admin.close()
}

async function main([command, brokers, ...words]) {
  const timeouts = { timeout: 30000, retries: 200, retryDelay: 250, metadataMaxAge: 500 }
  const options = { clientId: 'platformatic', bootstrapBrokers: brokers.split(','), ...timeouts }
  if (command === 'produce') await produce(options, ...words.slice(0, 3), Number(words[3]), Number(words[4]))
  else if (command === 'consume') await consume(options, words[0], words[1], Number(words[2]))
  else await administer(options)
}

main(process.argv.slice(2)).then(() => process.exit(0), fail)
