-- publish :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`kind`, `try`, `due`, `level`, `body`) VALUES (?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- publish with an id :id :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`uuid`, `kind`, `try`, `due`, `level`, `body`) VALUES (?, ?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- due :group :levels :levels :group :levels :group :levels :group
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT 0 AS settle_a, t.`try` IS NULL AS settle_row FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` = v.p AND t.`due` > NOW(6) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1) AS settle_a FROM JSON_TABLE(JSON_ARRAY ?, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v) AS l1 UNION ALL SELECT settle_a FROM (SELECT MIN(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`)) AS settle_a FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` NOT IN ? AND t.`due` > NOW(6)) AS l2 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` IS NULL AND t.`due` > NOW(6) ORDER BY t.`due` LIMIT 1) AS settle_a) AS l3) AS a;

-- due soon :group :delay :levels :delay :levels :limit
SELECT GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`), 0)) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ?;

-- due in which groups :groups :delay
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s WHERE CASE WHEN (SELECT 1 FROM `own ``jobs``` AS t WHERE t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 LIMIT 100, 1) IS NOT NULL THEN TRUE ELSE (SELECT 1 FROM `own ``jobs``` AS t WHERE t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) LIMIT 1) IS NOT NULL END;

-- claim :group :levels :levels :limit
SELECT t.`uuid`, t.`body`, CAST(LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 2147483647) AS SIGNED), COALESCE(CAST(UNIX_TIMESTAMP(t.`due`) * 1000000 AS SIGNED), -9223372036854775808), CAST(t.`level` AS SIGNED), CAST(CONNECTION_ID() AS CHAR) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ? FOR UPDATE SKIP LOCKED;

-- claim of a full batch :group :levels :levels
SELECT t.`uuid`, t.`body`, CAST(LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 2147483647) AS SIGNED), COALESCE(CAST(UNIX_TIMESTAMP(t.`due`) * 1000000 AS SIGNED), -9223372036854775808), CAST(t.`level` AS SIGNED), CAST(CONNECTION_ID() AS CHAR) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1 FOR UPDATE SKIP LOCKED;

-- lock again :id :group :attempt
SELECT t.`uuid`, CAST(CONNECTION_ID() AS CHAR) FROM `own ``jobs``` AS t WHERE t.`uuid` = ? AND t.`kind` = ? AND LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 2147483647) = ? FOR UPDATE SKIP LOCKED;

-- count :id :group :attempt
UPDATE `own ``jobs``` AS o JOIN (SELECT t.`uuid` AS settle_id FROM `own ``jobs``` AS t WHERE t.`uuid` = ? AND t.`kind` = ? AND LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 2147483647) = ? LIMIT 1 FOR UPDATE SKIP LOCKED) AS s ON o.`uuid` = s.settle_id SET o.`try` = LEAST(GREATEST(COALESCE(o.`try`, 1), 1), 254) + 1;

-- ack :id
DELETE FROM `own ``jobs``` WHERE `uuid` = ?;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci;

-- drop :id
DELETE FROM `own ``jobs``` WHERE `uuid` = ?;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci;

-- retry :cause :id
UPDATE `own ``jobs``` SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `why` = ? WHERE `uuid` = ?;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `why` = s.settle_cause;

-- retryafter :delay :delay :cause :id
UPDATE `own ``jobs``` SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `why` = ? WHERE `uuid` = ?;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `why` = s.settle_cause;

-- deadletter :dead :cause :id
UPDATE `own ``jobs``` SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `kind` = ?, `due` = NOW(6), `why` = ? WHERE `uuid` = ?;

-- deadletter many :rows :rows :dead
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `kind` = ?, `due` = NOW(6), `why` = s.settle_cause;

-- snooze :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ?;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6)));

-- defer :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ?;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6)));

-- put off :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ?;

-- set aside :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

