package rescue

// During a rehearsal, the baseline keeps the clients' requests, and the revision gets only those that the proxy makes.
// They are rescued and compared like any other, so a revision that is convicted then has failed nobody.

// BeginRehearsal must precede all requests.
func (t *Trial) BeginRehearsal() { t.setRehearsing(true) }

// EndRehearsal gives the revision its traffic, unless it stands convicted.
func (t *Trial) EndRehearsal() { t.setRehearsing(false) }

func (t *Trial) setRehearsing(on bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rehearsing = on
	t.updateAlertLocked()
	if !on {
		t.rescued = 0 // nobody was waiting for those
	}
}

// Rehearsing reports whether the rehearsal has begun and not ended.
func (t *Trial) Rehearsing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rehearsing
}

// Rehearse returns the course of a request that the proxy has made for the revision.
func (t *Trial) Rehearse(r Request) Course { return Course{trial: t, request: r, rehearsed: true} }
