// Package userinput parses what an operator types or sends, for the command and the web UI.
package userinput
