// Serves the built documentation to this machine only, at PORT, 4175 or the next free port. `vitepress preview` can do neither.
// An argument names another folder.
import { preview } from 'vite'

const server = await preview({
  configFile: false,
  appType: 'mpa',
  logLevel: 'warn',
  build: { outDir: process.argv[2] ?? 'docs/.vitepress/dist' },
  preview: { host: '127.0.0.1', port: Number(process.env.PORT ?? 4175) },
})
console.log(`docs: ${server.resolvedUrls.local[0]}`)
