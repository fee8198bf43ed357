package raftcache

// The attempts to execute the requests of a pipeline, and which of them may be sent again.

import "strings"

// attempt is a request, and what came of it at the addresses tried so far.
type attempt struct {
	asked, request   *Request
	uncertain        bool // it may have taken effect, so only a result is certain
	settled          bool // no more attempts
	outcome          Outcome
	session          *clientSession // the client's own session, if the request has its stamp
	sentCount        int            // how often it was sent with its present stamp
	mayHaveRun       bool           // it was executed, or may have been
	hasRun           bool           // a reply shows that it was executed
	isBeingCancelled bool           // its cancellation has no result yet
	isStored         bool           // its cancellation has found its stored reply
	isBelowWindow    bool
}

func newAttempt(q *Request) *attempt {
	q = q.withTrueKind()
	a := &attempt{asked: q, request: q, outcome: Outcome{Err: &Unreachable{"no address"}}}
	if q.refused != nil {
		a.outcome.Err, a.settled = q.refused, true
	}
	return a
}

func unsettled(attempts []*attempt) (found []*attempt) {
	for _, a := range attempts {
		if !a.settled {
			found = append(found, a)
		}
	}
	return found
}

func (a *attempt) repeatable() bool { return a.request.kind == read || a.request.kind == stampedWrite }

// lost records that the connection failed after the request was sent.
func (a *attempt) lost(why string) {
	a.sentCount++
	a.mayHaveRun = true
	a.uncertain = a.uncertain || a.request.kind != read
	a.settled = !a.repeatable()
	a.failed(&Unreachable{why})
}

func (a *attempt) answered(outcome Outcome, size uint64) {
	a.sentCount++
	a.outcome, a.settled = outcome, true
	anotherMayDo := false
	switch err := outcome.Err.(type) {
	case nil:
		a.mayHaveRun = true
		a.hasRun = true
		if a.session != nil {
			a.session.countReply(a.asked, size)
		}
		return
	case *OutcomeUnknown:
		a.uncertain, a.mayHaveRun = true, true
		a.isBelowWindow = err.Why == belowWindow
		anotherMayDo = !a.isBelowWindow
	case *Refused:
		a.hasRun = a.hasRun || isResult(err.Kind)
		a.mayHaveRun = a.mayHaveRun || a.hasRun
		anotherMayDo = cannotServe(err)
	}
	a.settled = !(a.repeatable() && anotherMayDo)
	a.failed(outcome.Err)
}

// unreached records that a node could not be reached. An earlier refusal says more and is kept.
func (a *attempt) unreached(why string) {
	if _, refused := a.outcome.Err.(*Refused); !refused {
		a.failed(&Unreachable{why})
	}
}

// failed records an error. This attempt had no effect, but an earlier one may have had.
func (a *attempt) failed(err error) {
	if a.uncertain {
		cause, _, _ := strings.Cut(err.Error(), ", not applied")
		err = &OutcomeUnknown{cause}
	}
	a.outcome = Outcome{Err: err}
}

func (a *attempt) stamp(session *clientSession) {
	a.session = session
	a.request = session.stamp(a.asked)
}

func (a *attempt) lacksOutcome() bool { return a.request.kind != read && a.mayHaveRun && !a.hasRun }

// isOpenWrite returns whether it is a write that lacks its outcome, or is still to be sent.
func (a *attempt) isOpenWrite() bool {
	return a.lacksOutcome() || (a.request.kind != read && !a.settled)
}

// cancellation returns a write without effect that has the same stamp, and reaches the same shard.
// Only one of the two is ever executed, and the other gets its reply.
//
// It returns nil if the stamp is the caller's, or if the shard isn't known.
func (a *attempt) cancellation() *Request {
	if a.session == nil {
		return nil
	}
	key, ok := a.asked.keyOfShard()
	if !ok {
		return nil
	}

	// A follower passes a stored reply on only if it has one answer for each command.
	commandCount := a.asked.commandCount()
	if commandCount*len(key.Name) > maxCancellationBytes {
		commandCount = 1
	}

	q := withoutEffect(key, commandCount)
	q.form = anyResult
	stamp := &reader{rest: a.request.fields}
	return Stamped(stamp.u64(), stamp.u64(), q)
}

// takeCancellation records what its cancellation has shown.
func (a *attempt) takeCancellation(cancellation *attempt) {
	switch {
	case isRefused(cancellation.outcome.Err, GuardFailed):
		session := a.session
		*a = *newAttempt(a.asked)
		a.stamp(session)
		a.failed(&Unreachable{"the write had not been executed when its reply was lost"})
	case cancellation.hasRun:
		a.isBeingCancelled = false
		a.isStored = true
	default:
		a.sentCount++
		a.isBelowWindow = cancellation.isBelowWindow
		a.settled = cancellation.settled
		a.failed(cancellation.outcome.Err)
	}
}

// isResult returns whether executing a request can give this refusal. A script that ends with an
// error is Invalid, and keeps its earlier writes.
func isResult(k Kind) bool {
	return k == Invalid || k == GuardFailed || k == NotAnInteger || k == Overflow || k == InvalidExpiry
}

// endsSession returns whether the outcome of a write shows that its session must not be used again.
// A shard in which the session has ended refuses its part of each clear, which makes that unknown.
func (a *attempt) endsSession() bool {
	if _, isUnknown := a.outcome.Err.(*OutcomeUnknown); isUnknown {
		return a.isBelowWindow || a.asked.isClear()
	}
	return isRefused(a.outcome.Err, SessionExpired)
}

// mayChangeSession returns whether the client's own session has kept a write from being executed.
//
// If its only attempt is below the window, another client holds the same id. But later writes move
// the window too, and a clear may have been executed by some shards.
func (a *attempt) mayChangeSession(later laterRequests) bool {
	if a.session == nil || later.writeMayHaveRun {
		return false
	}
	if a.isBelowWindow {
		return a.sentCount == 1 && !later.anyMayHaveRun && !a.asked.isClear()
	}
	return isRefused(a.outcome.Err, SessionExpired)
}

// laterRequests is what has become of the requests behind one. Each that isn't a known read counts
// as a write.
type laterRequests struct{ anyMayHaveRun, writeMayHaveRun, writeHasRun bool }

func (l *laterRequests) add(a *attempt) {
	l.anyMayHaveRun = l.anyMayHaveRun || a.mayHaveRun
	if a.request.kind != read {
		l.writeMayHaveRun = l.writeMayHaveRun || a.mayHaveRun
		l.writeHasRun = l.writeHasRun || a.hasRun
	}
}

// forbidsRetry returns whether another attempt could take effect after a later write.
func (l *laterRequests) forbidsRetry(a *attempt) bool {
	if a.isStored || !l.writeMayHaveRun {
		return false
	}
	// A cancellation will show which of the writes have run.
	canBeCancelled := a.lacksOutcome() && a.cancellation() != nil
	return l.writeHasRun || !canBeCancelled
}

// beginCancellations returns the writes that have to be cancelled before anything is sent again, and
// their cancellations. A write without an outcome may have been refused, or may still be in flight.
// Unless it is the only open write, it could then take effect after a later one.
func beginCancellations(attempts []*attempt) (writes, cancellations []*attempt) {
	var openWrites []*attempt
	for _, a := range attempts {
		if a.isOpenWrite() {
			openWrites = append(openWrites, a)
		}
	}

	for _, a := range unsettled(openWrites) {
		if a.isStored || !a.lacksOutcome() {
			continue
		}
		isNeeded := a.isBeingCancelled || len(openWrites) > 1
		if !isNeeded {
			continue
		}
		if q := a.cancellation(); q != nil {
			a.isBeingCancelled = true
			writes = append(writes, a)
			cancellations = append(cancellations, newAttempt(q))
		}
	}
	return writes, cancellations
}

// reopenReadsBehindWrites drops the results of the reads behind a write that is about to be sent
// again. They may lack its effect, so these reads are repeated too, or fail.
func reopenReadsBehindWrites(attempts []*attempt) {
	isBehindWrite := false
	for _, a := range attempts {
		if a.request.kind != read {
			isBehindWrite = isBehindWrite || !a.settled
		} else if isBehindWrite && a.settled && a.request.refused == nil {
			a.settled = false
			a.failed(&Unreachable{"a write before this read had to be sent again"})
		}
	}
}

// giveUpBeforeWrites leaves the requests with their errors that would lose their place if they were
// repeated.
func giveUpBeforeWrites(attempts []*attempt) {
	var later laterRequests
	for i := len(attempts) - 1; i >= 0; i-- {
		a := attempts[i]
		a.settled = a.settled || later.forbidsRetry(a)
		later.add(a)
	}
}

// failForLackOfSession fails the writes, so that none overtakes one that needs the session. Reads
// are still sent.
func failForLackOfSession(attempts []*attempt, err error) {
	// A user who can't write gets no session at all, but may send requests that need none.
	isDenied := isRefused(err, NoPermission)
	for _, a := range unsettled(attempts) {
		if a.request.kind == write || (a.request.kind != read && !isDenied) {
			a.failed(err)
			a.settled = true
		}
	}
}

// removeUselessStamps prepares the writes that may change their session. It returns whether there
// are any.
func removeUselessStamps(attempts []*attempt) (hasAny bool) {
	var later laterRequests
	for i := len(attempts) - 1; i >= 0; i-- {
		a := attempts[i]
		if a.mayChangeSession(later) {
			*a = *newAttempt(a.asked)
			hasAny = true
		}
		later.add(a)
	}
	return hasAny
}
