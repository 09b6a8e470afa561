import './globals.js'
import '@bacons/text-decoder/install'
import './app.js'
