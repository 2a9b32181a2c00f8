//go:build race

package resolver

// Reconnecting is several times slower under the race detector.
const reconnections = 1500
