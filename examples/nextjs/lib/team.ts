/** Replace this with something that reaches a person, such as an email or a chat message. */
export async function notifyTeam(message: string) {
  console.error(message)
}
