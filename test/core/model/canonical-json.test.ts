/** Validation, canonical serialization, lossless parsing and fingerprints of JSON data. */
import { createHash } from 'node:crypto'
import { runInNewContext } from 'node:vm'
import { describe, expect, test } from 'vitest'
import type { JsonObject, JsonValue } from '../../../src/core/util/json.ts'
import { parseReceived } from '../../../src/core/util/parse-json.ts'
import { readJson, readJsonObject } from '../../../src/core/util/json.ts'
import { toCanonicalJson } from '../../../src/core/util/canonical-json.ts'
import { createFingerprint, findDifferingFields } from '../../../src/core/model/operation/fingerprint.ts'
import { InvalidInputError } from '../../../src/core/errors.ts'
import { defineChargeWrite } from '../../../src/core/model/operation/builtin-writes.ts'
import { readOperation } from '../../../src/core/model/operation/operation.ts'
import { fc } from '../../support/fast-check.ts'

/** Valid input: well-formed strings, and numbers that JSON can represent. */
const jsonValue = fc.letrec<{ value: JsonValue; object: JsonObject }>((tie) => ({
  value: fc.oneof(
    { maxDepth: 4, depthIdentifier: 'json' },
    fc.constant(null),
    fc.boolean(),
    fc.string({ unit: 'grapheme' }),
    fc.maxSafeInteger(),
    fc.double({ noNaN: true, noDefaultInfinity: true, min: -1e15, max: 1e15 }),
    fc.array(tie('value'), { maxLength: 4, depthIdentifier: 'json' }),
    tie('object'),
  ),
  object: fc.dictionary(
    fc.oneof(
      fc.string({ unit: 'grapheme', maxLength: 6 }),
      fc.constantFrom('__proto__', 'constructor', 'toJSON', '1', '02'),
    ),
    tie('value'),
    { maxKeys: 5, depthIdentifier: 'json' },
  ) as fc.Arbitrary<JsonObject>,
}))

function shuffled(value: JsonValue): JsonValue {
  if (Array.isArray(value)) return value.map(shuffled)
  if (typeof value !== 'object' || value === null) return value
  const entries = Object.entries(value as JsonObject)
  return Object.fromEntries(entries.toReversed().map(([name, item]) => [name, shuffled(item)]))
}

describe('canonical JSON', () => {
  test('matches the RFC 8785 example for numbers, strings and literals', () => {
    const input = String.raw`{"numbers":[333333333.33333329,1E30,4.50,2e-3,0.000000000000000000000000001],"string":"\u20ac$\u000F\u000aA'\u0042\u0022\u005c\\\"\/","literals":[null,true,false]}`
    expect(toCanonicalJson(JSON.parse(input) as JsonValue)).toBe(
      String.raw`{"literals":[null,true,false],"numbers":[333333333.3333333,1e+30,4.5,0.002,1e-27],"string":"€$\u000f\nA'B\"\\\\\"/"}`,
    )
  })

  test('sorts property names by UTF-16 code units, as in RFC 8785', () => {
    const value = { '\u20ac': 1, '\r': 2, '\ufb33': 3, '1': 4, '\u{1f600}': 5, '\u0080': 6, ö: 7 }

    expect(Object.keys(JSON.parse(toCanonicalJson(value)) as object)).toHaveLength(7)
    expect([...toCanonicalJson(value).matchAll(/:(\d)/g)].map(([, digit]) => digit)).toEqual([
      '2',
      '4',
      '6',
      '7',
      '1',
      '5',
      '3',
    ])
  })

  test('ignores property order and survives a round trip', async () => {
    await fc.assert(
      fc.property(jsonValue.value, (value) => {
        const read = readJson(value, 'value')
        const text = toCanonicalJson(read)
        expect(toCanonicalJson(readJson(shuffled(value), 'value'))).toBe(text)
        expect(toCanonicalJson(JSON.parse(text) as JsonValue)).toBe(text)
        expect(JSON.stringify(JSON.parse(text))).toEqual(JSON.stringify(JSON.parse(JSON.stringify(sorted(read)))))
      }),
      { numRuns: 500 },
    )
  })

  test('serializes different values to different strings', async () => {
    await fc.assert(
      fc.property(jsonValue.value, jsonValue.value, (one, other) => {
        const texts = [one, other].map((value) => toCanonicalJson(readJson(value, 'value')))
        const isSame = JSON.stringify(sorted(readJson(one, 'x'))) === JSON.stringify(sorted(readJson(other, 'x')))
        expect(texts[0] === texts[1]).toBe(isSame)
      }),
      { numRuns: 500 },
    )
  })
})

/** An independent implementation to compare with: sorts the properties for JSON.stringify. */
function sorted(value: JsonValue): unknown {
  if (Array.isArray(value)) return value.map(sorted)
  if (typeof value !== 'object' || value === null) return value
  const object: Record<string, unknown> = Object.create(null) as Record<string, unknown>
  for (const name of Object.keys(value).toSorted()) object[name] = sorted((value as JsonObject)[name]!)
  return object
}

describe('comparing parameters', () => {
  const charge = defineChargeWrite({ anyCurrency: false })
  const fingerprint = (params: object): unknown => readOperation(charge, params as never).fingerprint
  const one = { amount: 1, currency: 'usd', customer: 'cus_1', metadata: { a: { x: 1, y: 2 }, list: [1, 2] } }

  test('ignores the order of properties, including nested ones', () => {
    const other = { customer: 'cus_1', metadata: { list: [1, 2], a: { y: 2, x: 1 } }, currency: 'usd', amount: 1 }
    expect(fingerprint(other)).toEqual(fingerprint(one))
  })

  test('treats a reordered array as a different value', () => {
    const other = { ...one, metadata: { ...one.metadata, list: [2, 1] } }
    expect(findDifferingFields(fingerprint(one) as never, fingerprint(other) as never, [])).toEqual(['metadata'])
  })
})

describe('JSON input', () => {
  /** As reactive frameworks do it: each object behind a proxy, made when it is reached. */
  const reactive = <T extends object>(target: T): T =>
    new Proxy(target, {
      get: (of, name, fakeApi) => {
        const value: unknown = Reflect.get(of, name, fakeApi)
        return typeof value === 'object' && value !== null ? reactive(value) : value
      },
    })

  test.each([
    ['a reactive proxy', reactive({ a: { b: [1, { c: 'd' }] } })],
    ['an object without a prototype', Object.assign(Object.create(null) as object, { a: { b: [1, { c: 'd' }] } })],
    ['an object of another realm', runInNewContext('({ a: { b: [1, { c: "d" }] } })') as unknown],
    ['a frozen object', Object.freeze({ a: { b: [1, { c: 'd' }] } })],
    ['undefined properties', { a: { b: [1, { c: 'd', e: undefined }], f: undefined }, g: undefined }],
    [
      'an object with getters',
      Object.defineProperty({}, 'a', { enumerable: true, get: () => ({ b: [1, { c: 'd' }] }) }),
    ],
  ])('accepts %s', (_, value) => {
    expect(toCanonicalJson(readJson(value, 'value'))).toBe('{"a":{"b":[1,{"c":"d"}]}}')
  })

  test('copies the input, so later mutations have no effect', () => {
    const given = { list: [{ a: 1 }] }
    const read = readJson(given, 'value')
    given.list[0]!.a = 2
    given.list.push({ a: 3 })
    expect(toCanonicalJson(read)).toBe('{"list":[{"a":1}]}')
  })

  test('accepts the same object twice if there is no cycle', () => {
    const address = { city: 'Oslo' }
    expect(toCanonicalJson(readJson({ from: address, to: address, all: [address, address] }, 'value'))).toBe(
      '{"all":[{"city":"Oslo"},{"city":"Oslo"}],"from":{"city":"Oslo"},"to":{"city":"Oslo"}}',
    )
  })

  test('keeps properties named __proto__, constructor and toString', () => {
    const value = JSON.parse('{"__proto__":{"a":1},"constructor":2,"toString":3}') as unknown
    expect(toCanonicalJson(readJson(value, 'value'))).toBe('{"__proto__":{"a":1},"constructor":2,"toString":3}')
  })
})

describe('JSON validation', () => {
  const cycle: Record<string, unknown> = { inner: {} }
  ;(cycle['inner'] as Record<string, unknown>)['back'] = cycle
  class Order {
    amount = 1
  }
  const deep = (levels: number): unknown => (levels === 0 ? 1 : [deep(levels - 1)])

  test.each<[string, unknown, string]>([
    ['a method', { a: { pay() {} } }, 'value.a.pay'],
    ['an invalid Date', { at: new Date(Number.NaN) }, 'value.at'],
    ['a Map', { map: new Map([['a', 1]]) }, 'value.map'],
    ['a Set', [new Set([1])], 'value[0]'],
    ['a class instance', { order: new Order() }, 'value.order'],
    ['an object with a custom prototype', Object.create({ inherited: 1 }), 'value'],
    ['a boxed number', { a: new Number(1) }, 'value.a'],
    ['a Uint8Array', { a: new Uint8Array([1]) }, 'value.a'],
    ['an error', { a: new Error('x') }, 'value.a'],
    ['a promise', { a: Promise.resolve(1) }, 'value.a'],
    ['a cycle', cycle, 'value.inner.back'],
    ['a BigInt', { amount: 1n }, 'value.amount'],
    ['a symbol', { a: [1, Symbol('x')] }, 'value.a[1]'],
    ['undefined at the top level', undefined, 'value'],
    ['undefined in an array', [1, undefined], 'value[1]'],
    ['a sparse array', { list: Object.assign([] as number[], { 0: 1, 2: 3 }) }, 'value.list[1]'],
    ['NaN', { a: Number.NaN }, 'value.a'],
    ['Infinity', { a: Infinity }, 'value.a'],
    ['minus Infinity', [-Infinity], 'value[0]'],
    ['2^53', { a: 2 ** 53 }, 'value.a'],
    ['-2^53', { a: -(2 ** 53) }, 'value.a'],
    ['1e21', { a: 1e21 }, 'value.a'],
    ['a lone surrogate', { a: { b: 'x\ud83d' } }, 'value.a.b'],
    ['a lone surrogate in a property name', { a: { '\ude00': 1 } }, 'value.a'],
    ['65 levels of nesting', deep(65), `value${'[0]'.repeat(64)}`],
  ])('rejects %s and reports its path', (_, value, field) => {
    expect(() => readJson(value, 'value')).toThrow(
      expect.objectContaining({ code: 'ERR_INVALID_INPUT', field, sentByThisCall: false }),
    )
  })

  test('converts a Date, a URL and other objects with toJSON', () => {
    const value = { at: new Date(0), from: [new URL('https://shop.example/991')], by: { toJSON: () => ({ id: 7 }) } }
    const read = readJson(value, 'value')
    expect(read).toEqual({ at: '1970-01-01T00:00:00.000Z', from: ['https://shop.example/991'], by: { id: 7 } })
    expect(read).toEqual(JSON.parse(JSON.stringify(value)))
  })

  test.each([0, false, ''])('accepts a toJSON that returns %j', (json) => {
    expect(readJson({ toJSON: () => json }, 'value')).toBe(json)
  })

  test('accepts 64 levels of nesting and all safe integers, and turns -0 into 0', () => {
    expect(toCanonicalJson(readJson(deep(64), 'value'))).toBe(`${'['.repeat(64)}1${']'.repeat(64)}`)
    expect(toCanonicalJson(readJson([2 ** 53 - 1, 1 - 2 ** 53, -0, 1e-7], 'value'))).toBe(
      '[9007199254740991,-9007199254740991,0,1e-7]',
    )
  })

  test('puts the path but not the value into the error message', () => {
    const secret = 'sk_live_secret\ud83d'
    const error = thrownBy(() => readJson({ card: { token: secret } }, 'metadata'))
    expect(error.message).toContain('metadata.card.token')
    expect(error.message).not.toContain('sk_live')
  })

  test.each([[[1]], [null], ['text'], [1], [true]])('rejects %j where an object is required', (value) => {
    expect(() => readJsonObject(value, 'metadata')).toThrow(expect.objectContaining({ field: 'metadata' }))
  })
})

function thrownBy(action: () => unknown): InvalidInputError {
  try {
    action()
  } catch (error) {
    if (error instanceof InvalidInputError) return error
  }
  throw new Error('Nothing was refused.')
}

describe('lossless JSON parsing', () => {
  test.each<[string, unknown]>([
    ['9007199254740991', 9007199254740991],
    ['-9007199254740991', -9007199254740991],
    ['9007199254740992', '9007199254740992'],
    ['9007199254740993', '9007199254740993'],
    ['-9007199254740993', '-9007199254740993'],
    ['1234567890123456789', '1234567890123456789'],
    ['123456789012345678901234567890', '123456789012345678901234567890'],
    ['1e400', '1e400'],
    ['0.25', 0.25],
    ['-0.5e-3', -0.0005],
    ['0', 0],
  ])('parses %s without rounding', (text, value) => {
    expect(parseReceived(text)).toBe(value)
    expect(parseReceived(`{"a":[{"b":${text}}],"${text}":"${text}"}`)).toEqual({ a: [{ b: value }], [text]: text })
  })

  test.each(['12345678901234567.89', '9007199254740993.0', '1234567890123456789.5', '1.2345678901234567891e18'])(
    'keeps the digits of %s, which is above 2^53 - 1',
    (text) => {
      expect(parseReceived(`{"balance":${text}}`)).toEqual({ balance: text })
    },
  )

  test('leaves digits inside strings alone, even after escaped quotes and backslashes', () => {
    const value = {
      plain: '1234567890123456789',
      quoted: 'a "1234567890123456789" b',
      escaped: '\\"1234567890123456789\\',
      'name 1234567890123456789': ['\\\\', '1234567890123456789:1234567890123456789,'],
    }

    expect(parseReceived(JSON.stringify(value))).toEqual(value)
    expect(parseReceived(JSON.stringify(value, null, 2))).toEqual(value)
  })

  test('agrees with JSON.parse when no number would be rounded', async () => {
    await fc.assert(
      fc.property(jsonValue.value, fc.constantFrom(undefined, 2, '\t'), (value, space) => {
        const text = JSON.stringify(value, null, space)
        expect(parseReceived(text)).toEqual(JSON.parse(text))
      }),
      { numRuns: 500 },
    )
  })

  test('keeps every digit of an integer, as a number or as a string', async () => {
    await fc.assert(
      fc.property(fc.bigInt({ min: -(10n ** 30n), max: 10n ** 30n }), (number) => {
        const { a, b } = parseReceived(`{"a":${number},"b":[${number} ]}`) as { a: unknown; b: [unknown] }
        expect(String(a)).toBe(String(number))
        expect(b[0]).toBe(a)
        expect(typeof a).toBe(number >= -(2n ** 53n) + 1n && number <= 2n ** 53n - 1n ? 'number' : 'string')
      }),
    )
  })

  test('ignores a leading byte order mark', () => {
    expect(parseReceived('\uFEFF{"id":1234567890123456789}\n')).toEqual({ id: '1234567890123456789' })
  })

  test.each([
    '',
    ' ',
    '{',
    '{"a":1',
    '{"a":1}}',
    "{'a':1}",
    '<html></html>',
    '{"a":01}',
    'undefined',
    'NaN',
    '{"a":"\n"}',
  ])('returns undefined for the invalid JSON %j', (text) => {
    expect(parseReceived(text)).toBeUndefined()
  })

  test('parses a 12 MB document', { tags: 'full' }, () => {
    const value = { id: 'ch_1', note: 'x'.repeat(12_000_000) }
    expect(parseReceived(JSON.stringify(value)) !== undefined).toBe(true)
  })
})

describe('fingerprints', () => {
  const fields = { amount: 5000, currency: 'usd', metadata: { b: [1, 2], a: null }, customer: 'cus_é' }

  test('match the digests that released versions stored', () => {
    expect(createFingerprint(fields)).toEqual(FROZEN)
  })

  test('are v5 UUIDs of the canonical JSON', () => {
    const digest = createHash('sha1')
      .update(Buffer.from('4d0c9a5e3b0e5d5c9a550f6a1c8e2b71', 'hex'))
      .update('{"a":null,"b":[1,2]}')
      .digest()
    digest[6] = (digest[6]! & 0x0f) | 0x50
    digest[8] = (digest[8]! & 0x3f) | 0x80

    expect(createFingerprint(fields)['metadata']?.replaceAll('-', '')).toBe(digest.subarray(0, 16).toString('hex'))
  })

  test('do not reveal the values', () => {
    expect(Object.values(createFingerprint(fields)).join()).not.toMatch(/usd|5000|cus/)
  })

  test.each<[string, object, object, readonly string[], readonly string[]]>([
    ['equal fingerprints', { a: '1' }, { a: '1' }, [], []],
    ['one changed field', { a: '1', b: '1' }, { a: '1', b: '2' }, [], ['b']],
    ['a removed field', { a: '1', b: '1' }, { a: '1' }, [], ['b']],
    ['an added field', { a: '1' }, { a: '1', b: '1' }, [], ['b']],
    ['several changed fields', { z: '1', a: '1' }, { m: '1' }, [], ['a', 'm', 'z']],
    ['a changed volatile field', { a: '1', b: '1' }, { a: '1', b: '2' }, ['b'], []],
    ['a removed volatile field', { a: '1', b: '1' }, { a: '1' }, ['b'], []],
    ['a changed volatile field and a changed ordinary one', { a: '1', b: '1' }, { a: '2', b: '2' }, ['b'], ['a']],
    ['a field named constructor', { constructor: '1' }, {}, [], ['constructor']],
  ])('report the differing fields for %s', (_, one, other, volatileFields, differing) => {
    expect(findDifferingFields(one as never, other as never, volatileFields)).toEqual(differing)
    expect(findDifferingFields(other as never, one as never, volatileFields)).toEqual(differing)
  })
})

const FROZEN = {
  amount: 'f472d57c-a345-5e9b-be59-0911dd63df88',
  currency: 'bcb7ed07-912f-590e-85be-15417ffa1822',
  customer: '5d2e36a7-400d-55ed-9309-ffa75172da5b',
  metadata: 'c94099c1-4e0f-5717-a3c9-6d290363a379',
}
