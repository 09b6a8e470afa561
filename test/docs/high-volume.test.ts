/** Runs the batch format that docs/high-volume.md shows. */
import { createFakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'
import { blocksOf, textOf } from './markdown.ts'

test('the test kit’s fake server speaks the documented batch format', async () => {
  const [block] = blocksOf(textOf('docs/high-volume.md'), 'text')
  const [request = '', body = '', , , ...responseLines] = block?.code.split('\n') ?? []
  const { fetch } = createFakeApi()
  const response = await fetch(`https://api.test/${request.slice('POST '.length)}`, { method: 'POST', body })
  expect(await response.json()).toMatchObject(JSON.parse(responseLines.join('')) as object)
})
