/** A self-signed certificate for 127.0.0.1. It is built here, so that the tests need no `openssl` and store no key. */
import { generateKeyPairSync, sign, X509Certificate } from 'node:crypto'

/** Encodes one DER value. A string is taken as hex. */
function encode(tag: number, ...parts: (Buffer | string)[]): Buffer {
  const content = Buffer.concat(parts.map((part) => (typeof part === 'string' ? Buffer.from(part, 'hex') : part)))
  const { length } = content
  const lengthBytes = length < 128 ? [length] : length < 256 ? [0x81, length] : [0x82, length >> 8, length & 0xff]
  return Buffer.concat([Buffer.from([tag, ...lengthBytes]), content])
}
const sequence = (...parts: (Buffer | string)[]): Buffer => encode(0x30, ...parts)

/** The fields are those of https://www.rfc-editor.org/rfc/rfc5280#section-4.1. */
export function createCertificate(): { readonly key: string; readonly cert: string } {
  const { privateKey, publicKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })

  const version3 = encode(0xa0, encode(0x02, '02'))
  const serialNumber = encode(0x02, '01')
  const ecdsaWithSha256 = sequence(encode(0x06, '2a8648ce3d040302'))
  const name = sequence(encode(0x31, sequence(encode(0x06, '550403'), encode(0x0c, Buffer.from('test')))))
  const validity = sequence(encode(0x17, Buffer.from('200101000000Z')), encode(0x18, Buffer.from('99991231235959Z')))
  const key = publicKey.export({ type: 'spki', format: 'der' })
  const loopback = sequence(encode(0x06, '551d11'), encode(0x04, sequence(encode(0x87, '7f000001'))))
  const extensions = encode(0xa3, sequence(loopback))

  const signed = sequence(version3, serialNumber, ecdsaWithSha256, name, validity, name, key, extensions)
  const der = sequence(signed, ecdsaWithSha256, encode(0x03, '00', sign('sha256', signed, privateKey)))
  return { key: String(privateKey.export({ type: 'pkcs8', format: 'pem' })), cert: String(new X509Certificate(der)) }
}
