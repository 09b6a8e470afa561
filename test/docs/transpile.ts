import ts from 'typescript'

const outputs = new Map<string, string>()

/** `ts.transpile` with a cache, because each test and each restart runs the same blocks again. */
export function transpile(code: string, options: ts.CompilerOptions, fileName?: string): string {
  const key = JSON.stringify([code, options, fileName])
  const output = outputs.get(key) ?? ts.transpile(code, options, fileName)
  outputs.set(key, output)
  return output
}
