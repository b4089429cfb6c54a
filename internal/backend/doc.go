// Package backend has the headers, checks and helpers that the brokers and the queue tables share.
package backend
