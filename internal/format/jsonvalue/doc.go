// Package jsonvalue encodes and decodes the values of applications: arguments, results and message bodies.
package jsonvalue
