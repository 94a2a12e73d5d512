-- The anchor's protocols together, for the model checker Rumur. README.md says what is left out.
--
-- There are two members, perhaps a copy of one member's store, and an outsider that may mark the
-- record and found the next cluster. Any process may do nothing for any time, which covers pauses,
-- partitions and outages. Raft is abstract: an election, a commit and a change of the voters are
-- one step each.
--
-- A write lands at any time, even after its process has crashed, and its reply may be lost. Of all
-- compare-and-sets on one version of the record, only one succeeds, and the others gain their
-- senders nothing. The model therefore sends only the one that succeeds. Its reply comes at once or
-- never: a late one gains no more, because every permit counts from the sending.

type
  -- Each mutant breaks one rule, to show that the model needs that rule.
  Mutant: enum {
    NoMutant,
    -- Restarts
    AnyReportOfLeaderSuffices,
    OnlySoleVoterWritesFirst,
    QuorumSetsNoFloor,
    RestartKeepsWonOffer,
    RestartKeepsFloor,
    -- Tie-breaks
    DistrustsOnlyWhileOpen,
    EarlierRecordEndsDistrust,
    LoserReplacesWonOffer,
    ReplacesOfferBeforeDemotion,
    KeepsUnusedWin,
    IgnoresFloor,
    -- Permits
    EndedPermitRevives,
    SentRenewalDoesNotBind,
    -- Idling
    ClaimKeepsIdleLine,
    ResumesWithoutWrite,
    ServesUnderShortWait,
    ShortPermitCountsFromReply
  };
  -- The log of an old copy ends before the first floor, and that of a recent copy reaches it.
  Copy: enum { NoCopy, OldCopy, RecentCopy };

-- The settings. check.py replaces their values, and expects one on each line.
const
  MUTANT: NoMutant;
  RECOVER: false;  -- the option `recover_after`
  OUTLAST: false;  -- the option `outlast_anchor_outage`
  IDLES: false;  -- a sole voter may begin to stop
  ELECTIONS: 1;
  COPY: NoCopy;
  UNNAMED_MEETS_COPY: false;  -- a voter that no confirmation names may form a quorum with the copy
  FORMER_LEADER: false;  -- a removed third member wakes up, and reports that it leads
  PROGRESS: false;  -- the faults may end, and the cluster must then be able to become healthy

-- Times, in ticks. They are the least with which an extension can outlast the cluster wait.
const
  T: 1;  -- the longest TTL
  W: 3;  -- the cluster wait
  X: 5;  -- the wait of instances that the record does not list
  P: 1;  -- the short permit of an idle voter
  MARK_WAIT: 1;  -- from a mark to the founding

const
  -- A *slot* is a store and the process that runs on it. The copy is one of the first member.
  FIRST: 0;
  SECOND: 1;
  COPIED: 2;
  NOBODY: -1;
  LAST_SLOT: COPY = NoCopy ? SECOND : COPIED;
  FIRST_TERM: 1;  -- leaves an earlier term for an old copy
  HEALING_ELECTIONS: PROGRESS ? 2 : 0;  -- an ordinary one, and the use of a win that comes late
  LAST_TERM: FIRST_TERM + ELECTIONS + HEALING_ELECTIONS;
  -- Distrust and the floor only hold a process back, which matters against a copy and for progress.
  -- The other configurations save states by allowing more than the rules do.
  GUARDS_AGAINST_COPIES: COPY != NoCopy | PROGRESS;

type
  Slot: FIRST..LAST_SLOT;
  OptionalSlot: NOBODY..LAST_SLOT;
  Time: 0..X;
  Term: 0..LAST_TERM;
  -- The floor is the record's line `commit`. Logs have no indexes here, so it says for each store
  -- whether that store's log ends before it.
  Floor: array [Slot] of boolean;

  -- `clear` gives each field its first or lowest value.
  Content: record
    is_marked: boolean;
    lists_voters: boolean;
    offer: enum { Open, Won, Missing };
    winner: OptionalSlot;  -- NOBODY once the winning process has ended
    idle_voter: OptionalSlot;
    idle_wait: Time;
    is_below_floor: Floor;
    term: Term;  -- that of the floor
  end;
  -- What the writer gains if it learns of its success. The times run from the sending.
  Reply: record
    recipient: OptionalSlot;
    permit: Time;
    extends_for: Time;
    short_permit: Time;
    wins: boolean;
    resumes: boolean;
  end;
  Write: record
    is_pending: boolean;
    content: Content;
    renews: boolean;
    ends_offer: boolean;
    reply: Reply;
  end;
  Instance: record
    -- The store, which outlasts a crash.
    term: Term;  -- also that of its last entry, because an election is one step
    is_behind: boolean;  -- it lacks a committed entry, which the process cannot know
    voters: enum { Both, Itself, Other };

    is_running: boolean;
    leads: boolean;
    is_below_floor: Floor;  -- the floor as the process has last read it

    -- Offers have no numbers here: the confirmed one is that of the record, or it is gone.
    named_for: enum { NoOffer, PresentOffer, EarlierOffer };
    distrusts: boolean;  -- forms a quorum only with `partner`
    partner: OptionalSlot;  -- NOBODY once the named process of the partner has ended
    has_won: boolean;
    overrules: boolean;  -- leads alone, but has not demoted the loser yet

    idling: enum { Serving, Idle, Pairing, Resuming };
    short_permit: Time;
    awaits_short_permit: boolean;  -- only in the mutant that counts it from the reply

    permit: Time;
    extends_for: Time;  -- until the end of all extensions
    promise: Time;  -- the permit that the last promises allow
    inheritable: Time;
    silence: Time;  -- since its last promise, or the last renewal
  end;

var
  anchor: Content;
  write: Write;
  unrenewed: Time;
  is_replaced: boolean;
  lease: 0..T;  -- the rest of the longest lease that the old cluster has granted
  instances: array [Slot] of Instance;
  -- The store with which the first member last took part. Its other store counts as the copy.
  original: Slot;
  have_faults_ended: boolean;

-- Arithmetic --------------------------------------------------------------------------------------

function lower(a: Time; b: Time): Time;
begin
  return a < b ? a : b;
end;

function higher(a: Time; b: Time): Time;
begin
  return a > b ? a : b;
end;

procedure count_down(var time: Time);
begin
  if time > 0 then
    time := time - 1;
  end;
end;

-- Quorums -----------------------------------------------------------------------------------------

function are_partners(i: Slot; j: Slot): boolean;
begin
  return (i = SECOND) != (j = SECOND);
end;

function is_copy(i: Slot): boolean;
begin
  return i != SECOND & i != original;
end;

function reaches_floor(i: Slot): boolean;
begin
  return (instances[i].term >= anchor.term & !anchor.is_below_floor[i]) | MUTANT = IgnoresFloor;
end;

-- Whether `i` would form a quorum with the process `j` of its partner.
function accepts(i: Slot; j: Slot): boolean;
begin
  alias self: instances[i] do
    if self.voters = Itself | self.overrules then
      return true;
    end;
    -- This is an assumption and no rule: such a voter cannot tell a copy from the original.
    if self.named_for = NoOffer then
      return UNNAMED_MEETS_COPY | !is_copy(j);
    end;
    -- A voter below the floor cannot claim, and so needs whichever partner there is.
    return !self.distrusts | self.partner = j | self.is_below_floor[i];
  end;
end;

-- Only the leader's trust counts, because a voter follows any process that already leads.
function follows(j: Slot; i: Slot): boolean;
begin
  return instances[i].leads
    & are_partners(i, j)
    & instances[j].is_running
    & !instances[j].leads
    & (!instances[j].is_behind | instances[i].is_behind)
    & instances[j].term = instances[i].term
    & !is_copy(j)
    & accepts(i, j);
end;

function commits(i: Slot): boolean;
begin
  return instances[i].leads
    & (instances[i].voters = Itself
      | instances[i].overrules
      | exists j: Slot do follows(j, i) end);
end;

function may_serve(i: Slot): boolean;
begin
  return instances[i].leads
    & (instances[i].idling = Serving | instances[i].short_permit > 0)
    & (!RECOVER | instances[i].permit > 0);
end;

function may_campaign(i: Slot): boolean;
begin
  return instances[i].is_running
    & !instances[i].is_below_floor[i]
    & instances[i].term < (have_faults_ended ? LAST_TERM : FIRST_TERM + ELECTIONS);
end;

function would_vote(j: Slot; i: Slot): boolean;
begin
  alias voter: instances[j]; candidate: instances[i] do
    return are_partners(i, j)
      & voter.is_running
      -- Another leader would serve under the line `idle`.
      & voter.idling = Serving
      & voter.term <= candidate.term
      & (voter.is_behind | !candidate.is_behind)
      & !voter.is_below_floor[i]
      & accepts(i, j)
      & accepts(j, i);
  end;
end;

-- Without faults, nothing times out while a leader commits.
function may_time_out(): boolean;
begin
  return !have_faults_ended | !exists i: Slot do commits(i) end;
end;

-- Raft --------------------------------------------------------------------------------------------

procedure step_down(i: Slot);
begin
  alias self: instances[i] do
    if self.leads then
      self.inheritable := self.permit;
    end;
    self.leads := false;
    self.overrules := false;
    self.permit := 0;
    self.extends_for := 0;
    self.promise := 0;
    if write.reply.recipient = i then
      write.reply.permit := 0;
      write.reply.extends_for := 0;
    end;
  end;
end;

procedure take_part(i: Slot);
begin
  if i != SECOND then
    original := i;
  end;
end;

procedure forget_confirmation(i: Slot);
begin
  alias self: instances[i] do
    self.named_for := NoOffer;
    self.distrusts := false;
    self.partner := NOBODY;
    self.has_won := false;
    if write.reply.recipient = i then
      write.reply.wins := false;
    end;
  end;
end;

procedure catch_up(j: Slot; i: Slot);
begin
  alias follower: instances[j]; leader: instances[i] do
    step_down(j);
    -- Only the leader of the very next term inherits a permit.
    if follower.term != leader.term then
      follower.inheritable := 0;
    end;
    follower.term := leader.term;
    follower.is_behind := leader.is_behind;
    anchor.is_below_floor[j] := anchor.is_below_floor[i];
    write.content.is_below_floor[j] := write.content.is_below_floor[i];
    for k: Slot do
      instances[k].is_below_floor[j] := instances[k].is_below_floor[i];
    end;
    if leader.voters = Itself then
      follower.voters := Other;
      forget_confirmation(j);
    else
      follower.voters := Both;
    end;
    take_part(j);
  end;
end;

-- Commits a new entry, which every store but those of the leader and its follower then lacks.
procedure commit(i: Slot);
begin
  for j: Slot do
    if j != i & !follows(j, i) then
      instances[j].is_behind := true;
    end;
  end;
end;

procedure begin_term(i: Slot);
begin
  alias self: instances[i] do
    step_down(i);
    self.term := self.term + 1;
    self.leads := true;
    self.permit := self.inheritable;
    self.inheritable := 0;
    take_part(i);
  end;
end;

procedure name(i: Slot; partner: Slot);
begin
  alias self: instances[i] do
    if self.named_for != PresentOffer then
      forget_confirmation(i);
    end;
    self.named_for := PresentOffer;
    if GUARDS_AGAINST_COPIES then
      self.distrusts := true;
      self.partner := partner;
    end;
  end;
end;

procedure end_distrust(i: Slot);
begin
  instances[i].distrusts := false;
  instances[i].partner := NOBODY;
end;

-- The record --------------------------------------------------------------------------------------

function may_write(): boolean;
begin
  return !write.is_pending & !is_replaced;
end;

procedure restart_counts();
begin
  unrenewed := 0;
  for i: Slot do
    instances[i].silence := 0;
  end;
end;

procedure read(i: Slot);
begin
  alias self: instances[i] do
    if GUARDS_AGAINST_COPIES then
      for j: Slot do
        self.is_below_floor[j] := self.is_below_floor[j] | !reaches_floor(j);
      end;
    end;
    -- A record without the confirmed offer counts only if it is later than the confirmation.
    if self.named_for = EarlierOffer | (MUTANT = DistrustsOnlyWhileOpen & anchor.offer = Won) then
      end_distrust(i);
    end;
  end;
end;

-- Sends the record back unchanged, for the caller to amend. A write that follows a stale read would
-- fail, so the read is always of the present record.
procedure send_write(i: Slot);
begin
  if instances[i].is_running then
    read(i);
  end;
  instances[i].awaits_short_permit := false;
  write.is_pending := true;
  write.content := anchor;
  write.reply.recipient := i;
end;

procedure lose_reply(i: Slot);
begin
  if write.reply.recipient = i then
    clear write.reply;
  end;
end;

procedure receive_reply(i: Slot);
begin
  alias self: instances[i]; reply: write.reply do
    self.is_running := true;
    read(i);
    if reply.permit > 0 then
      self.permit := higher(self.permit, reply.permit);
      self.extends_for := reply.extends_for;
    end;
    self.short_permit := higher(self.short_permit, reply.short_permit);
    self.awaits_short_permit := MUTANT = ShortPermitCountsFromReply & reply.short_permit > 0;
    self.has_won := self.has_won | reply.wins;
    if reply.resumes then
      self.idling := Serving;
      self.short_permit := 0;
    end;
  end;
end;

-- Raises the floor to the end of the log of `i`. If that lacks entries too, it may expose nobody.
procedure raise_floor(i: Slot);
begin
  if instances[i].term > anchor.term then
    write.content.term := instances[i].term;
  end;
  for j: Slot do
    if GUARDS_AGAINST_COPIES & instances[j].is_behind & !instances[i].is_behind then
      write.content.is_below_floor[j] := true;
    end;
  end;
end;

procedure end_offer();
begin
  write.content.offer := Missing;
  write.content.winner := NOBODY;
  write.ends_offer := true;
end;

procedure remove_idle_line();
begin
  write.content.idle_voter := NOBODY;
  write.content.idle_wait := 0;
end;

-- The timer is one more than P, so that the voter can serve at the permit's very last instant.
function new_short_permit(): Time;
begin
  return P + 1;
end;

function writes_idle_line(i: Slot): boolean;
begin
  -- After the promotion, a missing line may mean that the successor has won, and serves.
  return instances[i].idling = Idle | (instances[i].idling = Pairing & anchor.idle_voter = i);
end;

-- Sends what renewals and claims have in common. An idle voter either closes its gate and writes
-- the rest of its leases as the wait, or writes a wait that covers a short permit too.
procedure send_renewal(i: Slot; closes_gate: boolean);
begin
  alias self: instances[i]; content: write.content do
    send_write(i);
    raise_floor(i);
    write.renews := true;
    write.reply.resumes := self.idling = Resuming;
    if !writes_idle_line(i) then
      remove_idle_line();
    elsif closes_gate then
      content.idle_voter := i;
      content.idle_wait := lease;
      if MUTANT != ServesUnderShortWait then
        self.short_permit := 0;
      end;
    else
      content.idle_voter := i;
      content.idle_wait := P + T;
      write.reply.short_permit := new_short_permit();
    end;
  end;
end;

function may_replace_offer(i: Slot): boolean;
begin
  -- The write ends the loser's distrust, so its floor must exclude every log that still lists the
  -- loser as a voter. Only the floor of a winner that has committed the demotion does.
  return instances[i].named_for != PresentOffer
    | (MUTANT = ReplacesOfferBeforeDemotion & instances[i].overrules)
    | (MUTANT = LoserReplacesWonOffer & anchor.winner != i);
end;

-- The leader confirms the offer that it has last read as open, which may have been won since. Once
-- the offer is being replaced, both the writer and the winner have read that it is won.
function may_confirm(): boolean;
begin
  return anchor.offer = Open | (anchor.offer = Won & !write.ends_offer & !have_faults_ended);
end;

function time_to_mark(): Time;
begin
  return (anchor.lists_voters ? X : W) - MARK_WAIT;
end;

procedure forget_winner(var content: Content; i: Slot);
begin
  if content.winner = i then
    content.winner := NOBODY;
  end;
end;

-- The start: two named voters ---------------------------------------------------------------------

ruleset leader: FIRST..SECOND; was_sole_voter: boolean do
  startstate
  begin
    clear anchor;
    clear write;
    clear instances;
    unrenewed := 0;
    is_replaced := false;
    lease := 0;
    original := FIRST;
    have_faults_ended := false;
    anchor.term := FIRST_TERM;
    for i: Slot do
      alias self: instances[i] do
        if i != COPIED | COPY = RecentCopy then
          self.term := FIRST_TERM;
        else
          self.is_behind := true;
          anchor.is_below_floor[i] := true;
          self.voters := was_sole_voter ? Itself : Both;
        end;
        if i != COPIED then
          self.is_running := true;
          name(i, i = FIRST ? SECOND : FIRST);
        end;
      end;
    end;
    -- The members differ only if one of them has a copy.
    instances[COPY = NoCopy ? FIRST : leader].leads := true;
  end;
end;

-- Time, and the outsider --------------------------------------------------------------------------

rule "time passes"
  RECOVER | IDLES
==>
var longest_wait: Time;
begin
  if lease > 0 then
    lease := lease - 1;
  end;
  -- A count beyond the longest wait would only add states.
  longest_wait := higher(anchor.idle_wait, RECOVER & !is_replaced ? time_to_mark() : 0);
  unrenewed := lower(unrenewed + 1, longest_wait);
  count_down(write.reply.permit);
  count_down(write.reply.extends_for);
  count_down(write.reply.short_permit);
  for i: Slot do
    alias self: instances[i] do
      count_down(self.permit);
      count_down(self.extends_for);
      count_down(self.promise);
      count_down(self.inheritable);
      count_down(self.short_permit);
      if anchor.lists_voters & self.is_running then
        self.silence := lower(self.silence + 1, W - MARK_WAIT);
      end;
      -- Once the permit has ended, a voter may have sent a mark, which no promise takes back.
      if self.permit = 0 & MUTANT != EndedPermitRevives then
        self.extends_for := 0;
      end;
      if self.extends_for = 0 then
        self.promise := 0;
      end;
    end;
  end;
end;

rule "an instance marks the record"
  RECOVER
  & may_write()
  & !anchor.is_marked
  & (unrenewed >= time_to_mark() | exists i: Slot do instances[i].silence >= W - MARK_WAIT end)
==>
begin
  write.is_pending := true;
  write.content := anchor;
  write.content.is_marked := true;
  -- The mark's wait applies to all instances, and counts from the mark.
  write.content.lists_voters := false;
  write.renews := true;
end;

ruleset is_reply_lost: boolean do
  rule "the write lands"
    write.is_pending & (is_reply_lost | write.reply.recipient != NOBODY)
  ==>
  begin
    anchor := write.content;
    if write.renews then
      restart_counts();
    end;
    for i: Slot do
      if write.ends_offer & instances[i].named_for = PresentOffer then
        instances[i].named_for := EarlierOffer;
      end;
    end;
    if !is_reply_lost then
      receive_reply(write.reply.recipient);
    end;
    clear write;
  end;
end;

rule "the next cluster is founded"
  may_write()
  & ((anchor.is_marked & unrenewed >= MARK_WAIT)
    | (anchor.idle_voter != NOBODY & unrenewed >= anchor.idle_wait))
==>
begin
  is_replaced := true;
  clear anchor;
  restart_counts();
end;

rule "the faults end"
  PROGRESS
==>
begin
  have_faults_ended := true;
end;

-- The steps of one process ------------------------------------------------------------------------

ruleset i: Slot do
  alias self: instances[i] do
    rule "grants a lease"
      may_serve(i) & commits(i)
    ==>
    begin
      if RECOVER | IDLES then
        lease := T;
      end;
      commit(i);
    end;

    rule "commits without its follower"
      self.leads & (self.voters = Itself | self.overrules)
    ==>
    begin
      for j: Slot do
        if j != i then
          instances[j].is_behind := true;
        end;
      end;
    end;

    rule "steps down"
      self.leads & may_time_out()
    ==>
    begin
      step_down(i);
    end;

    rule "elects itself"
      self.voters = Itself & may_campaign(i) & may_time_out()
    ==>
    begin
      begin_term(i);
      commit(i);
    end;

    rule "reads the record"
      GUARDS_AGAINST_COPIES & self.is_running & !is_replaced
    ==>
    begin
      read(i);
      if self.is_below_floor[i] then
        step_down(i);
      end;
    end;

    -- Tie-breaks (docs/design/anchor.md, "Tie-breaks")

    -- Only the reply to a write makes a win, so a process that reads itself as the winner claims
    -- again if it is still in a tie.
    ruleset closes_gate: boolean do
      rule "claims"
        self.named_for = PresentOffer
        & !self.has_won
        & may_write()
        & !anchor.is_marked
        & reaches_floor(i)
        & (anchor.offer = Open | anchor.winner = i)
        & may_time_out()
        & (!closes_gate | writes_idle_line(i))
      ==>
      begin
        send_renewal(i, closes_gate);
        write.content.offer := Won;
        write.content.winner := i;
        write.reply.wins := true;
        if MUTANT = ClaimKeepsIdleLine & !writes_idle_line(i) then
          write.content.idle_voter := anchor.idle_voter;
          write.content.idle_wait := anchor.idle_wait;
        end;
      end;
    end;

    rule "goes on alone"
      self.has_won & !self.overrules & may_campaign(i)
    ==>
    begin
      begin_term(i);
      self.overrules := true;
      commit(i);
    end;

    rule "demotes its partner"
      self.voters = Both
      & commits(i)
      & (self.overrules
        | !have_faults_ended
        -- The demotion voids a win of which the winner has not learned.
        | (anchor.offer = Won & self.named_for = PresentOffer & MUTANT != KeepsUnusedWin))
    ==>
    begin
      commit(i);
      self.voters := Itself;
      self.overrules := false;
      forget_confirmation(i);
      for j: Slot do
        if follows(j, i) then
          instances[j].voters := Other;
          forget_confirmation(j);
        end;
      end;
    end;

    -- Renewals (docs/design/anchor.md, "Rules of a recovery" and "Rules for outages")

    -- A leader need not list two voters. It does not for a while after a restart.
    ruleset closes_gate: boolean; lists_voters: boolean do
      rule "renews"
        self.leads
        & may_write()
        & reaches_floor(i)
        & (!closes_gate | writes_idle_line(i))
        & (!lists_voters | (OUTLAST & self.voters = Both))
      ==>
      begin
        send_renewal(i, closes_gate);
        write.content.is_marked := false;
        write.content.lists_voters := lists_voters;
        if anchor.offer != Open & may_replace_offer(i) then
          end_offer();
          write.content.offer := Open;
        end;
        write.reply.wins := write.content.winner = i & self.named_for = PresentOffer;
        if RECOVER then
          write.reply.permit := W - T;
        end;
        if lists_voters then
          write.reply.extends_for := X - T;
        elsif MUTANT != SentRenewalDoesNotBind then
          -- The shorter wait may land although no reply comes.
          self.extends_for := lower(self.extends_for, W - T);
        end;
      end;
    end;

    rule "extends its permit"
      self.promise > 0
    ==>
    begin
      self.permit := higher(self.permit, lower(self.promise, self.extends_for));
    end;

    -- Idling (docs/design/anchor.md, "Idling")

    rule "suspends"
      IDLES & self.leads & self.voters = Itself & self.idling = Serving
    ==>
    begin
      self.idling := Idle;
      self.short_permit := new_short_permit();
    end;

    rule "counts a short permit from a late reply"
      self.awaits_short_permit
    ==>
    begin
      self.awaits_short_permit := false;
      self.short_permit := new_short_permit();
    end;

    rule "allows a partner"
      self.idling = Idle
    ==>
    begin
      self.idling := Pairing;
    end;

    rule "begins to resume"
      self.idling = Pairing
    ==>
    begin
      self.idling := MUTANT = ResumesWithoutWrite ? Serving : Resuming;
    end;

    -- Restarts (docs/design/anchor.md)

    -- This is also the stop of a winner, which leaves the line `idle` in the record.
    rule "crashes"
      self.is_running & !have_faults_ended
    ==>
    begin
      step_down(i);
      lose_reply(i);
      forget_confirmation(i);
      self.is_running := false;
      clear self.is_below_floor;
      self.idling := Serving;
      self.short_permit := 0;
      self.awaits_short_permit := false;
      self.inheritable := 0;
      self.silence := 0;
      -- The next process in this slot has another boot nonce.
      forget_winner(anchor, i);
      forget_winner(write.content, i);
      for j: Slot do
        if instances[j].partner = i then
          instances[j].partner := NOBODY;
        end;
      end;
    end;

    -- The manual excepts a copy that is too recent for the floor to expose.
    alias may_start: !is_copy(i) | anchor.is_below_floor[i] | (COPY = RecentCopy & i = COPIED) do
      rule "restarts with a write"
        !self.is_running & may_start & may_write()
      ==>
      begin
        send_write(i);
        if anchor.idle_voter != NOBODY & !are_partners(i, anchor.idle_voter) then
          remove_idle_line();
          write.renews := true;
        end;
        -- If this member was the winner, its win is gone, and the loser would distrust it forever.
        if anchor.offer = Won & reaches_floor(i) & MUTANT != RestartKeepsWonOffer then
          end_offer();
          -- If it has gone on alone, only the floor now keeps the loser from leading with a copy.
          if MUTANT != RestartKeepsFloor then
            raise_floor(i);
          end;
        end;
      end;

      -- The leader may have been deposed or replaced without knowing it. Of two members, only a
      -- sole voter has a majority without the restarted one.
      rule "restarts because the cluster runs without it"
        !self.is_running
        & may_start
        & exists j: Slot do
          are_partners(i, j)
          & instances[j].leads
          & instances[j].voters = Itself
          & instances[j].term >= self.term
        end
      ==>
      begin
        lose_reply(i);
        self.is_running := true;
        -- The leader's term is a floor. An old copy of a sole voter's store would otherwise lead
        -- before it has read the record.
        for j: Slot do
          if GUARDS_AGAINST_COPIES & MUTANT != QuorumSetsNoFloor & are_partners(i, j)
            & instances[j].leads & instances[j].term > self.term then
            self.is_below_floor[i] := true;
          end;
        end;
      end;

      rule "restarts because a peer reports a leader"
        (MUTANT = AnyReportOfLeaderSuffices
          | (MUTANT = OnlySoleVoterWritesFirst & self.voters != Itself))
        & !self.is_running
        & may_start
        & (FORMER_LEADER | exists j: Slot do are_partners(i, j) & instances[j].leads end)
      ==>
      begin
        lose_reply(i);
        self.is_running := true;
      end;
    end;
  end;
end;

-- The steps of a leader `i` with a process `j` of its partner -------------------------------------

ruleset i: Slot; j: Slot do
  alias leader: instances[i]; follower: instances[j] do
    rule "is elected"
      leader.voters = Both & would_vote(j, i) & may_campaign(i) & may_time_out()
    ==>
    begin
      begin_term(i);
      catch_up(j, i);
      commit(i);
    end;

    rule "replicates its log"
      leader.leads
      & are_partners(i, j)
      & follower.is_running
      & follower.term <= leader.term
      & accepts(i, j)
    ==>
    begin
      catch_up(j, i);
    end;

    -- The promotion names only the leader, which therefore distrusts no process of its partner.
    rule "promotes"
      leader.voters = Itself & follower.voters = Other & leader.idling != Idle & follows(j, i)
    ==>
    begin
      commit(i);
      leader.voters := Both;
      follower.voters := Both;
      if may_confirm() then
        leader.named_for := PresentOffer;
      end;
    end;

    rule "confirms the offer"
      leader.voters = Both & !leader.overrules & may_confirm() & follows(j, i)
    ==>
    var is_new: boolean;
    begin
      is_new := follower.named_for != PresentOffer;
      commit(i);
      name(i, j);
      name(j, i);
      -- The follower's last read may be from before the offer was made, and so lack it too.
      if MUTANT = EarlierRecordEndsDistrust & is_new then
        end_distrust(j);
      end;
    end;

    rule "answers a read round"
      RECOVER & (may_serve(i) | MUTANT = EndedPermitRevives) & follows(j, i)
    ==>
    begin
      follower.inheritable := leader.permit;
      if leader.extends_for > 0 then
        leader.silence := 0;
        follower.silence := 0;
        leader.promise := W - T;
      end;
    end;
  end;
end;

-- The properties. check.py refers to them by name. ------------------------------------------------

invariant "no lease outlasts its cluster"
  !(is_replaced & lease > 0);

invariant "one process commits"
  forall i: Slot do
    forall j: Slot do
      i = j | !commits(i) | !commits(j)
    end
  end;

invariant "no committed entry is lost"
  forall i: Slot do
    !instances[i].is_behind | !commits(i)
  end;

-- Both voters commit, and could break the next tie.
function is_healthy(): boolean;
begin
  return anchor.offer = Open
    & instances[FIRST].named_for = PresentOffer
    & instances[SECOND].named_for = PresentOffer
    & (follows(FIRST, SECOND) | follows(SECOND, FIRST));
end;

-- From every state, a state with this condition must be reachable. Rumur then keeps more data for
-- each state, so check.py removes the property unless PROGRESS is set.
liveness "the cluster can heal"
  !have_faults_ended | is_healthy();
