package service

import (
	"errors"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

func TestStrategy_Validate(t *testing.T) {
	steps := []int{5, 50}
	for _, s := range []Strategy{{}, {Canary: steps, PauseAt: []int{50}, MaxSurge: "25%"}, {SlowStart: true, MaxSurge: "3"}} {
		if err := s.Validate(); err != nil {
			t.Errorf("%+v: %v", s, err)
		}
	}
	for _, s := range []Strategy{
		{Canary: []int{0}},
		{Canary: []int{5, 100}},
		{Canary: []int{25, 5}},
		{Canary: []int{5, 5}},
		{Canary: steps, PauseAt: []int{10}},
		{Canary: steps, SlowStart: true},
		{Canary: steps, StepDuration: time.Second},
		{Canary: steps, StepTimeout: 30 * time.Second},
		{Canary: steps, MinRequests: -1},
		{Canary: steps, OnInconclusive: "pass"},
		{StepDuration: time.Minute},
		{MaxSurge: "0"},
		{MaxSurge: "101%"},
		{MaxSurge: "half"},
		{Immediate: true},
	} {
		if _, ok := errors.AsType[*naming.InputError](s.Validate()); !ok {
			t.Errorf("%+v was accepted", s)
		}
	}
}

func TestStrategy_With(t *testing.T) {
	stored := Strategy{Canary: []int{5, 50}, PauseAt: []int{5}, StepDuration: time.Hour, MaxSurge: "2"}
	for _, tc := range []struct{ override, want Strategy }{
		{Strategy{}, stored},
		{Strategy{Immediate: true}, Strategy{MaxSurge: "2"}},
		{Strategy{SlowStart: true}, Strategy{SlowStart: true, MaxSurge: "2"}},
		{Strategy{Canary: []int{10}}, Strategy{Canary: []int{10}, StepDuration: time.Hour, MaxSurge: "2"}},
	} {
		if got := stored.With(tc.override); !got.Equal(tc.want) {
			t.Errorf("With(%+v) = %+v, want %+v", tc.override, got, tc.want)
		}
	}
}
