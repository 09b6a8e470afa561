const { getDefaultConfig, mergeConfig } = require('@react-native/metro-config')

module.exports = mergeConfig(getDefaultConfig(__dirname), {
  maxWorkers: 1,
  cacheStores: [],
  resolver: { useWatchman: false },
})
