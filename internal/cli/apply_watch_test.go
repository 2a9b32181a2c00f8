package cli

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestApplyOnChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The file's content at each poll. Applying "bad" fails, and reading "" fails.
		polls := []string{"bad", "bad", "a", "a", "", "a", "b", "bad", "b", "b"}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		var text string
		var got []string
		read := func() ([]byte, error) {
			if text, polls = polls[0], polls[1:]; len(polls) == 0 {
				cancel()
			}
			if text == "" {
				return nil, errors.New("unreadable")
			}
			return []byte(text), nil
		}
		apply := func() error {
			if got = append(got, text); text == "bad" {
				return errors.New("rejected")
			}
			return nil
		}
		applyOnChange(ctx, read, apply, func(err error) { got = append(got, err.Error()) })
		// A failed attempt may have changed something, so the previous content is applied again.
		want := []string{"bad", "rejected", "bad", "a", "unreadable", "b", "bad", "rejected", "b"}
		if !slices.Equal(got, want) {
			t.Errorf("attempts and reports = %q, want %q", got, want)
		}
	})
}

func TestRepositoryName_IsTheSameForEveryProtocol(t *testing.T) {
	for _, origin := range []string{
		"https://git.example/org/infra\n", "https://ci:token@git.example:8443/org/infra.git", "git@git.example:org/infra.git",
		"git.example:org/infra", "ssh://git@git.example:22/org/infra.git",
	} {
		if got := repositoryName(origin); got != "git.example/org/infra" {
			t.Errorf("repositoryName(%q) = %s", origin, got)
		}
	}
}
