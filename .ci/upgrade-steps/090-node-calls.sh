# Changelog: Replace the recipes of a bare node by its calls
edit '
    # The code for the session and the actions.
    /^    fn maintain_session/,/^$/d
    /^    \/\/\/ Passes an output of the node/,$c }
    /^enum Session/,/^$/d
    /^    session: Session,/,/^    refusal:/d
    /^            session: Session::None,/,/^            refusal: None,/d
    /^        self.maintain_session/,/^        }/d
    /self.election.action()/,+1d
    /self.deliver(output)/d
    /^        recipes::/d; /^    error::/d; /^    tree::/d
    s/Output, Request, Seq, WatchId,/CallId,/; s/, Zxid,/,/; s/ hash::BuildHasher,//
    # The calls.
    s/election: Election,/election: CallId,/
    s/^        Ok(Self {/        let mut node = NODE;\n        node.set_session_ttl(TTL)?;\n        let election = node.join_election("\/app\/leader", "my address")?;\n&/
    s/election: Election::new(.*/election,/
    s/match it.election.state(now.mono) {/{/
    s/State::Held { token, .. } => Some((id, token)),/Some((id, it.node.held(it.election, now)?.token()))/
    /^            _ => None,/d' examples/embed.rs
node=$(sed -n 's/^            node: \(.*\),$/\1/p' examples/embed.rs)
edit "s|= NODE;|= ${node//&/\\&};|; s/^            node: .*/            node,/" examples/embed.rs
