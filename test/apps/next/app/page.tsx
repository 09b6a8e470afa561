import { buyPack } from './actions'

export default function Shop() {
  return (
    <form action={buyPack.bind(null, 3)}>
      <button>Buy</button>
    </form>
  )
}
