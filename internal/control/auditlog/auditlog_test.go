package auditlog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestSeal_SurvivesFaultAtEveryStep(t *testing.T) {
	for step := range 3 {
		for _, fault := range []string{"before", "after", "delayed"} {
			for _, crash := range []bool{false, true} {
				t.Run(fmt.Sprint(step, fault, crash), func(t *testing.T) {
					inBubble(t, func(f *fixture) {
						f.addSegments(1)
						writes, late := 0, func() error { return nil }
						f.around = func(write func() error) error {
							if writes++; writes != step+1 {
								return write()
							}
							if fault == "after" {
								_ = write()
							} else if fault == "delayed" {
								late = write
							}
							return errors.New("injected")
						}
						f.addSegments(1)
						if got, _ := f.list(Query{}); writes != step+1 || !slices.Equal(got, f.added) {
							f.t.Fatalf("after %d writes, listed %v, want %v", writes, got, f.added)
						}
						if f.add("web"); crash {
							f.restart()
						}
						f.addSegments(1)
						_ = late()
						if r := f.wantIntact(""); r.Records != len(f.added) {
							f.t.Errorf("%d records are sealed, want %d", r.Records, len(f.added))
						}
					})
				})
			}
		}
	}
}

func TestSeal_ContinuesChainAfterRestore(t *testing.T) {
	for _, backup := range []string{"empty", "unsealed", "unwritten"} {
		t.Run(backup, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				f.addSegments(2)
				f.add("web")
				if backup == "unwritten" {
					f.bucket.hung.Store(true)
					f.addSegments(1)
				}
				restored := memory.Open(memory.Options{})
				docs, _, err := f.store.List(f.t.Context(), store.Query{})
				f.check(err)
				for _, d := range docs {
					if backup != "empty" {
						_, err := restored.Apply(f.t.Context(), store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: d.Key, Body: d.Body}}})
						f.check(err)
					}
				}
				f.bucket.hung.Store(false)
				f.addSegments(3)
				f.store = restored
				f.restart()
				f.wantIntact("ChainResumed")
				f.addSegments(2)
				f.wantIntact("ChainResumed")
			})
		})
	}
}

func TestSeal_HungBucketBlocksNothing(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.addSegments(1)
		f.bucket.hung.Store(true)
		f.addSegments(2)
		start := time.Now()
		f.add(slices.Repeat([]string{"web"}, maxSegmentRecords+5)...)
		if page, _ := f.List(f.t.Context(), Query{}); len(page.Records) != defaultLimit || len(page.Problems) > 0 || time.Since(start) > 0 {
			f.t.Errorf("listed %d records with %v in %s", len(page.Records), page.Problems, time.Since(start))
		}
		if got, problems := f.list(Query{Service: "db"}); len(got) != 2 || summary(problems) != "BucketUnavailable" {
			f.t.Errorf("listed %v with %v, want the two records in the store and a problem", got, problems)
		}
		if _, err := f.Verify(f.t.Context(), time.Time{}); err == nil || summary(f.Alerts().Notes()) != "AuditSealingFailed" {
			f.t.Errorf("Verify = %v and alerts = %v, want an error and an alert", err, f.Alerts())
		}
		f.bucket.hung.Store(false)
		time.Sleep(time.Minute)
		if count, _ := f.backlog.size(); count != 0 || len(f.Alerts()) > 0 {
			f.t.Errorf("backlog = %d and alerts = %v, want none", count, f.Alerts())
		}
		f.wantIntact("")
	})
}

func TestVerify_DetectsTampering(t *testing.T) {
	// forge adds a segment that is valid in itself.
	forge := func(f *fixture, previous string) string {
		h, err := encodeSegment(head{Segment: previous}, []store.Document{{Body: []byte(`{"object": "forged"}`)}}, time.Now(), time.Hour)
		f.check(err)
		f.bucket.blobs[h.Segment] = h.Unwritten
		return h.Segment
	}
	remove := func(from, to int) func(*fixture, []string) {
		return func(f *fixture, names []string) {
			for _, name := range names[from-1 : to] {
				delete(f.bucket.blobs, name)
			}
		}
	}
	for name, tc := range map[string]struct {
		tamper func(f *fixture, names []string)
		want   string
	}{
		"edited":         {func(f *fixture, n []string) { f.bucket.blobs[n[1]] = f.bucket.blobs[forge(f, n[0])] }, "Edited2 Unexpected"},
		"shortened":      {func(f *fixture, n []string) { f.bucket.blobs[n[4]] = f.bucket.blobs[n[4]][:40] }, "Edited5"},
		"swapped":        {func(f *fixture, n []string) { b := f.bucket.blobs; b[n[1]], b[n[2]] = b[n[2]], b[n[1]] }, "Edited3 Edited2"},
		"replaced":       {func(f *fixture, n []string) { delete(f.bucket.blobs, n[1]); forge(f, n[0]) }, "Missing2 Unexpected"},
		"appended":       {func(f *fixture, n []string) { forge(f, n[4]) }, "Unexpected"},
		"hidden":         {func(f *fixture, n []string) { f.bucket.shadowed = n[2:3] }, "Hidden"},
		"first missing":  {remove(1, 1), "Missing1"},
		"middle missing": {remove(2, 4), "Missing4 Missing2"},
		"tail missing":   {remove(4, 5), "Missing5 Missing4"},
		"all missing":    {remove(1, 5), "Missing5 Missing1"},
		"rewritten, then restarted": {func(f *fixture, n []string) {
			remove(5, 5)(f, n)
			forge(f, forge(f, n[3]))
			f.restart()
		}, "Missing5 Unexpected Unexpected"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				f.addSegments(5)
				tc.tamper(f, f.bucket.names())
				r, err := f.Verify(f.t.Context(), time.Time{})
				if f.check(err); summary(r.Problems) != tc.want {
					f.t.Errorf("problems = %q, want %q", summary(r.Problems), tc.want)
				}
				if got, problems := f.list(Query{}); !slices.Equal(got, f.added) && len(problems) == 0 {
					f.t.Errorf("listed %v without a problem", got)
				}
			})
		})
	}
}

func TestVerify_AcceptsExpiry(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.addSegments(2)
		old := f.bucket.names()
		if until, _ := bucket.RetainedUntil(old[0]); until.Before(time.Now().AddDate(5, 0, 0)) {
			f.t.Errorf("%s is retained for less than five years", old[0])
		}
		time.Sleep(defaultRetention + 48*time.Hour)
		f.addSegments(1)
		f.wantIntact("")
		delete(f.bucket.blobs, old[0])
		delete(f.bucket.blobs, old[1])
		f.added = f.added[:2]
		f.wantIntact("Expired2")
	})
}

func TestList_PagesReadOnlyNeededSegments(t *testing.T) {
	inBubble(t, func(f *fixture) {
		// The chain crosses into a second directory.
		h, err := encodeSegment(head{Segment: directory(990) + "000000000990-" + strings.Repeat(strings.Repeat("0", 26)+"-", 2) + hashOf(nil) + ".jsonl.gz.until-1999-01-01"},
			[]store.Document{{Body: []byte("{}")}}, time.Now(), time.Hour)
		f.check(err)
		f.bucket.blobs[h.Segment] = h.Unwritten
		f.restart()
		f.add("rare")
		// This call begins long before its commit, so its record is in a later segment than newer ones.
		_, end := f.cfg.Recorder.Begin(f.t.Context(), audit.Record{Object: "slow"}, false)
		f.added = slices.Insert(f.added, 0, "slow")
		f.addSegments(3)
		end(nil)
		f.addSegments(maxPageSegments + 5)
		f.add("web")
		synctest.Wait()
		only := func(prefix string) []string {
			return slices.DeleteFunc(slices.Clone(f.added), func(s string) bool { return !strings.HasPrefix(s, prefix) })
		}
		for _, tc := range []struct {
			query    Query
			want     []string
			maxReads int32
		}{
			{Query{Limit: 7}, f.added, 180},
			{Query{Limit: 1000}, f.added, 115},
			{Query{Service: "rare"}, only("rare"), 115},
			{Query{Actor: "db-owner"}, only("db"), 115},
			{Query{Actor: "user/db-owner"}, only("db"), 115},
			{Query{Visible: func(s, _ string) bool { return s == "web" }, Limit: 50}, only("web"), 120},
			{Query{Since: time.Now().Add(-11 * time.Minute)}, f.added[:5], 2},
			{Query{Search: " -OWN  rar"}, only("rare"), 115},
			{Query{Search: "rare db"}, nil, 115},
			{Query{Until: time.Now().Add(-11 * time.Minute), Limit: 1000}, f.added[5:], 115},
		} {
			f.bucket.reads.Store(0)
			got, problems := f.list(tc.query)
			if reads := f.bucket.reads.Load(); !slices.Equal(got, tc.want) || len(problems) > 0 || reads > tc.maxReads {
				f.t.Errorf("%+v: listed %v with %v in %d reads, want %v", tc.query, got, problems, reads, tc.want)
			}
		}
		if page, _ := f.List(f.t.Context(), Query{Service: "rare"}); len(page.Records) > 0 || page.NextToken == "" {
			f.t.Errorf("page = %+v, want it to end before the oldest segment", page)
		}
		if r, err := f.Verify(f.t.Context(), time.Now().Add(-11*time.Minute)); err != nil || r.Segments != 3 || len(r.Problems) > 0 {
			f.t.Errorf("Verify = %+v, %v, want 3 intact segments", r, err)
		}
	})
}
