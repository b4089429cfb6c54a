// Package compat tests that the current code opens the tables of every released format.
//
// The fixtures in testdata were written by the released code itself. To add a format, add its commit
// to testdata/generate.sh and run that script. Existing fixtures never change.
//
// The script also writes the fixtures for released*_test.go in the packages rabbit, kafka and pulsar.
package compat
