export * from '../model/option-readers.ts'
