/** A plugin of typedoc, for what its Markdown lacks: modules named as they are imported, and the names of errors. */
import { Converter } from 'typedoc'
import manifest from '../package.json' with { type: 'json' }

export function load(app) {
  app.converter.on(Converter.EVENT_RESOLVE_END, ({ project }) => {
    for (const entry of project.children ?? []) {
      const files = [`./src/${entry.name}.ts`, `./src/${entry.name}/index.ts`]
      const [path] = Object.entries(manifest.exports).find(([, { source }]) => files.includes(source))
      entry.name = `billonce${path.slice(1)}`
    }
    for (const { comment } of Object.values(project.reflections)) {
      for (const { tag, typeAnnotation, content } of comment?.blockTags ?? []) {
        if (tag !== '@throws' || !typeAnnotation) continue
        content.unshift({ kind: 'code', text: `\`${typeAnnotation.slice(1, -1)}\`` }, { kind: 'text', text: ': ' })
      }
    }
  })
}
