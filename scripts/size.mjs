// Fails if a browser bundle (esbuild, minified, brotli) exceeds its limit in .size-limit.json. Run it after the build.
import { readFileSync } from 'node:fs'
import { brotliCompressSync } from 'node:zlib'
import { build } from 'esbuild'

for (const { name, imports, limit } of JSON.parse(readFileSync('.size-limit.json', 'utf8'))) {
  const lines = Object.entries(imports).map(([from, names]) => `export { ${names.join(', ')} } from '${from}'`)
  const { outputFiles } = await build({
    stdin: { contents: lines.join('\n'), resolveDir: '.' },
    bundle: true,
    external: ['react'],
    minify: true,
    format: 'esm',
    write: false,
  })
  const size = brotliCompressSync(outputFiles[0].contents).length
  const isTooLarge = size > Number.parseFloat(limit) * 1000
  console.log(`${(size / 1000).toFixed(2)} kB  ${name}${isTooLarge ? `  FAILED: over its limit of ${limit}` : ''}`)
  if (isTooLarge) process.exitCode = 1
}
