/** The documentation as a site. Its pages are the Markdown files that GitHub shows, and the reference that typedoc writes. */
import { fileURLToPath } from 'node:url'
import { defineConfig } from 'vitepress'
import { drawDiagrams } from './diagrams.ts'
import { finishLinks, followFiles, slugOf } from './links.ts'
import { writeLlmsText } from './llms.ts'
import modules from './modules.json' with { type: 'json' }

const root = fileURLToPath(new URL('../../', import.meta.url))

const reference = Object.entries(modules).map(([group, summaries]) => ({
  text: group,
  items: Object.keys(summaries).map((name) => ({ text: name, link: `/api/${name}` })),
}))

export default defineConfig({
  title: 'billonce',
  description: 'Billing requests that take effect exactly once.',
  lang: 'en',
  head: [['link', { rel: 'icon', href: 'data:,' }]],
  // The pages link to some outside of docs, such as the changelog.
  srcDir: '..',
  srcExclude: ['README.md', 'node_modules/**', 'test/**', 'src/**', 'dist/**', '.*/**'],
  rewrites: { 'docs/:page(.*)': ':page' },
  cacheDir: '../.cache/vitepress',
  // The index of the search is one file, which a reader loads when the search is opened.
  vite: { build: { chunkSizeWarningLimit: 2000 } },
  markdown: {
    anchor: { slugify: slugOf },
    config(md) {
      followFiles(root)(md)
      drawDiagrams(md)
    },
  },
  buildEnd(site) {
    finishLinks(root, site.outDir)
    writeLlmsText(site)
  },
  themeConfig: {
    search: { provider: 'local' },
    outline: [2, 3],
    // Voice control needs the link's label to be its text.
    notFound: { linkText: 'Go to the overview', linkLabel: 'Go to the overview' },
    nav: [
      { text: 'Start', link: '/start-checkout' },
      { text: 'How it works', link: '/how-it-works' },
      { text: 'Providers', link: '/providers' },
      { text: 'Reference', link: '/api/' },
    ],
    sidebar: [
      {
        text: 'Start',
        items: [
          { text: 'A checkout in five minutes', link: '/start-checkout' },
          { text: 'A worker in five minutes', link: '/start-worker' },
          { text: 'Your first test', link: '/start-test' },
        ],
      },
      {
        text: 'Guides',
        items: [
          { text: 'Your backend and Stripe', link: '/stripe' },
          { text: 'Refunds and disputes', link: '/refunds' },
          { text: 'Official SDKs', link: '/sdks' },
          { text: 'Requests that you receive', link: '/inbox' },
          { text: 'Usage and credits at BuildBase', link: '/buildbase' },
          { text: 'The client', link: '/client' },
          { text: 'Naming operations', link: '/naming' },
          { text: 'Unknown outcomes', link: '/unknown' },
          { text: 'Journals', link: '/journals' },
          { text: 'Serverless', link: '/serverless' },
          { text: 'PostgreSQL', link: '/postgres' },
          { text: 'Many tenants', link: '/tenants' },
          { text: 'Usage at volume', link: '/usage' },
          { text: 'Receivers of usage', link: '/receivers' },
          { text: 'React, Svelte, Vue', link: '/react' },
          { text: 'Next.js, Vue, Angular', link: '/frameworks' },
          { text: 'Browsers, service workers', link: '/browser' },
          { text: 'Testing', link: '/testing' },
          { text: 'Operating', link: '/operating' },
          { text: 'A server of your own', link: '/server' },
          { text: 'Moving to billonce', link: '/moving' },
        ],
      },
      {
        text: 'Background',
        items: [
          { text: 'How it works', link: '/how-it-works' },
          { text: 'When something fails', link: '/failures' },
          { text: 'Providers', link: '/providers' },
          { text: 'Comparison', link: '/comparison' },
          { text: 'Runtimes, costs', link: '/facts' },
          { text: 'Changes', link: '/CHANGELOG' },
          { text: 'Contributing', link: '/CONTRIBUTING' },
          { text: 'Security', link: '/SECURITY' },
        ],
      },
      {
        text: 'Reference',
        collapsed: true,
        items: reference,
      },
    ],
  },
})
